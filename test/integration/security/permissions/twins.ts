/** Runs steps on the host and through Weir, and finds out what the users can do on each side. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { posix } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import type { WeirClient } from "../../../../src/client/client.ts";
import type { FileHandle } from "../../../../src/client/file-system.ts";
import { hasCode } from "../../../../src/lib/errors.ts";
import { masterApi } from "../../../../src/rpc/protocol/master-api.ts";
import type { WriteType } from "../../../../src/rpc/protocol/namespace.ts";
import { type Step, users } from "./steps.ts";
import { text } from "node:stream/consumers";

export interface HostEntry {
  /** Empty for the root, and otherwise with a leading slash. */
  readonly path: string;
  readonly tokens: readonly string[];
  /** What the entry itself grants, such as "21001 may read". */
  readonly own: readonly string[];
  /** What remains of that for users who must search its ancestors. */
  readonly byPath: readonly string[];
}

/** A client of host.py. Calls must not overlap. */
export class Host {
  readonly #child = spawn("python3", [fileURLToPath(new URL("host.py", import.meta.url))], {
    stdio: ["pipe", "pipe", "inherit"],
  });
  readonly #lines = createInterface(this.#child.stdout)[Symbol.asyncIterator]();

  async #call<T>(...request: unknown[]): Promise<T> {
    this.#child.stdin.write(`${JSON.stringify(request)}\n`);
    const line = await this.#lines.next();
    assert.ok(line.done !== true, "host.py has exited");
    return JSON.parse(line.value) as T;
  }

  /** Runs steps until one fails, and returns those that succeeded. */
  async perform(root: string, steps: readonly Step[]): Promise<readonly Step[]> {
    for (const [i, step] of steps.entries()) {
      const error = await this.#call<string | null>("perform", root, step);
      if (error !== null && step.kind !== "removeTree") return steps.slice(0, i);
    }
    return steps;
  }

  survey(root: string): Promise<HostEntry[]> {
    return this.#call("survey", root, users);
  }

  copy(source: string, target: string): Promise<void> {
    return this.#call("copy", source, target);
  }

  close(): void {
    this.#child.kill();
  }
}

/** Returns false if the call was refused. Rethrows errors that mean a broken cluster. */
export async function succeeds(call: Promise<unknown>): Promise<boolean> {
  try {
    await call;
    return true;
  } catch (thrown) {
    if (hasCode(thrown, "PermissionDenied", "NotPermitted", "NotFound", "Stale")) return false;
    if (hasCode(thrown, "AlreadyExists", "NotEmpty", "InvalidArgument")) return false;
    throw thrown;
  }
}

/** Runs a step below `root` in Weir. Adds the file that it writes to `open`. */
export async function performInWeir(
  admin: WeirClient,
  step: Step,
  { root, open, writeType }: { root: string; open: FileHandle[]; writeType: WriteType },
): Promise<unknown> {
  const { kind, user, mode, uid, gid } = step;
  const client = user.uid === 0 ? admin : admin.as(user);
  const [path, other] = [posix.join(root, step.path), posix.join(root, step.other)];
  const parent = async () => (await client.stat(posix.dirname(path))).inode;
  const [name, options] = [posix.basename(path), { mode, uid: user.uid, gid: user.gid, writeType }];
  switch (kind) {
    case "write":
    case "append": {
      const append = kind === "append";
      const file = await client.inodes.create(await parent(), name, {
        ...options,
        exclusive: false,
        append,
      });
      open.push(file);
      if (!append && file.size > 0) await file.truncate(0);
      return file.write(0, Buffer.from(step.token));
    }
    case "mkdir":
      return client.inodes.mkdir(await parent(), name, options);
    case "unlink":
    case "removeTree":
      return client.remove(path);
    case "rename":
      return client.rename(path, other);
    case "link":
      return client.link(path, other);
    case "chmod":
      return client.setAttributes(path, { mode });
    case "chown":
      return client.setAttributes(path, { uid, gid });
    case "chgrp":
      return client.setAttributes(path, { gid });
    case "access":
    case "default":
      return client.update(path, {
        kind: "setXattr",
        name: `system.posix_acl_${kind}`,
        value: Buffer.from(step.acl, "hex"),
        how: "set",
      });
  }
}

/** Tries what each user may do with a path in Weir. The result is comparable to `byPath`. */
export async function abilitiesInWeir(admin: WeirClient, path: string): Promise<string[]> {
  const { inode, kind, mode, uid } = await admin.stat(path);
  const found = users.map(async (caller) => {
    const client = admin.as(caller);
    if (!(await succeeds(client.resolve(path)))) return [];
    const open = (how: "r" | "a") => client.open(path, how).then((file) => file.close());
    const isFile = kind === "file";
    const read = await succeeds(
      isFile ? open("r") : client.inodes.list(inode)[Symbol.asyncIterator]().next(),
    );
    const write = await succeeds(
      isFile
        ? open("a")
        : admin.masters.call(
            masterApi.checkName,
            { parent: inode, name: "new", caller },
            { deadlineMs: 60_000, idempotent: true },
          ),
    );
    const evict = !isFile && write && (mode & 0o1000) === 0;
    const may = Object.entries({ read, write, evict, chmod: uid === caller.uid });
    return may.flatMap(([name, isSo]) => (isSo ? `${caller.uid} may ${name}` : []));
  });
  return (await Promise.all(found)).flat();
}

/** Reads a file as each user, and returns the tokens that each successful read has found. */
export async function tokensInWeir(admin: WeirClient, path: string): Promise<string[][]> {
  const found: string[][] = [];
  for (const user of users) {
    const read = text(admin.as(user).readFile(path));
    if (await succeeds(read)) found.push((await read).replaceAll("\0", "").match(/\S+/g) ?? []);
  }
  return found;
}
