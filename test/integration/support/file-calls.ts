/** Random file system calls on a few paths, for comparing two implementations of `FileSystem`. */
import { createHash } from "node:crypto";
import * as fc from "fast-check";
import type { FileHandle, FileSystem } from "../../../src/client/file-system.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import {
  accessAclName,
  aclOfMode,
  defaultAclName,
  encodeAcl,
} from "../../../src/rpc/inode-rules/acl.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";

const users = [0, 1000, 1001].map((id) => ({ uid: id, gid: id, groups: [50] }));
const path = fc.oneof(
  { weight: 20, arbitrary: fc.constantFrom("a", "b", "a", "b", "d", "d/a", "d/b", "a/a") },
  fc.constantFrom(".weir-tmp-x", "n".repeat(256)),
);

export const fileCall = fc.record({
  kind: fc.constantFrom(
    ...(["put", "put", "put", "create", "create", "write", "write", "read", "flush"] as const),
    ...(["sync", "close", "truncate", "mkdir", "unlink", "unlink", "rmdir", "rename"] as const),
    ...(["rename", "link", "chmod", "chown", "utimens", "setXattr", "list", "cat"] as const),
    ...(["setAcl", "removeAcl"] as const),
  ),
  user: fc.constantFrom(0, 0, 1, 1, 1, 2),
  path,
  other: path,
  mode: fc.constantFrom(0o777, 0o777, 0o755, 0o600, 0o444, 0o1777, 0o2777),
  size: fc.constantFrom(0, 1, 5, 5000, 200_000),
  byte: fc.nat(255),
});
export type FileCall = typeof fileCall extends fc.Arbitrary<infer T> ? T : never;

export class CallRunner {
  readonly #views: FileSystem[];
  readonly #top: InodeId;
  readonly #handles: FileHandle[] = [];

  constructor(files: FileSystem, top: InodeId) {
    this.#views = users.map((user) => files.as(user));
    this.#top = top;
  }

  /** Returns the call's result or error code, and what its user then sees at its paths. */
  async run(call: FileCall): Promise<unknown[]> {
    const seen = [await this.#execute(call).catch(codeOf)];
    for (const each of [call.path, call.other, "d", ""]) {
      seen.push(await this.#stat(call, each).then(comparable, codeOf));
    }
    return seen;
  }

  async closeAll(): Promise<unknown[]> {
    const outcomes: unknown[] = [];
    for (const each of this.#handles.splice(0)) outcomes.push(await each.close().catch(codeOf));
    return outcomes;
  }

  async #execute(call: FileCall): Promise<unknown> {
    const { kind, mode, size, byte } = call;
    const files = this.#views[call.user]!;
    const owner = { ...users[call.user]!, mode, umask: byte % 4 === 0 ? 0o22 : 0 };
    const data = Buffer.alloc(size, byte);
    const handle = this.#handles.at(-1);
    const { parent, name } = await this.#place(call, call.path);
    const inode = async () => (await files.lookup(parent, name)).inode;
    const isEven = byte % 2 === 0;
    switch (kind) {
      case "create":
      case "put":
        this.#handles.push(
          await files.create(parent, name, { ...owner, mode: mode & 0o777, exclusive: true }),
        );
        if (size > 0) await this.#handles.at(-1)!.write(0, data);
        return kind === "put" && this.#handles.pop()!.close();
      case "write":
        return size > 0 && handle?.write(isEven ? undefined : byte % 8, data);
      case "read":
        return handle?.read(byte % 4, 1e7).then(digest);
      case "flush":
      case "sync":
        return handle?.[kind]();
      case "close":
        return this.#handles.pop()?.close();
      case "truncate":
        return handle?.truncate(size);
      case "mkdir":
        return comparable(await files.mkdir(parent, name, owner));
      case "unlink":
      case "rmdir":
        return files[kind](parent, name);
      case "rename":
        return files.rename({ parent, name }, await this.#place(call, call.other), {
          noReplace: byte % 4 === 0,
        });
      case "link": {
        const target = await this.#place(call, call.other);
        return (await files.link(await inode(), target.parent, target.name)).nlink;
      }
      case "chmod": {
        // A write clears setgid when it is committed, and that moment differs by design.
        const isFile = (await files.lookup(parent, name)).kind === "file";
        return comparable(
          await files.setAttributes(await inode(), { mode: isFile ? mode & 0o777 : mode }),
        );
      }
      case "chown":
        return comparable(
          await files.setAttributes(
            await inode(),
            isEven ? { uid: 1000 } : { gid: 50 + (byte & 2) },
          ),
        );
      case "utimens":
        return comparable(
          await files.setAttributes(await inode(), { mtime: { sec: byte, nsec: 1 } }),
        );
      case "setXattr":
        await files.update(await inode(), {
          kind: "setXattr",
          name: "user.x",
          value: data.subarray(0, 9),
          how: isEven ? "set" : "create",
        });
        return digest(await files.getXattr(await inode(), "user.x"));
      case "setAcl": {
        const mask = byte % 4 === 3 ? [{ tag: "mask", permissions: 7 } as const] : [];
        const value = encodeAcl(aclOfMode(mode).toSpliced(2, 0, ...mask));
        const how = byte % 8 === 1 ? "replace" : "set";
        return comparable(
          await files.update(await inode(), { kind: "setXattr", name: accessAclName, value, how }),
        );
      }
      case "removeAcl": {
        const name = isEven ? defaultAclName : accessAclName;
        return comparable(await files.update(await inode(), { kind: "removeXattr", name }));
      }
      case "list": {
        const entries = [];
        for await (const each of files.list(parent)) entries.push(each.name);
        return entries;
      }
      case "cat":
        return contentOf(files, await inode());
    }
  }

  async #place(call: FileCall, path: string) {
    const names = path.split("/");
    const name = names.pop()!;
    return { parent: (await this.#stat(call, names.join("/"))).inode, name };
  }

  async #stat({ user }: FileCall, path: string): Promise<FileStatus> {
    const files = this.#views[user]!;
    let status = await files.getStatus(this.#top);
    for (const name of path.split("/").filter(Boolean))
      status = await files.lookup(status.inode, name);
    return status;
  }
}

/** Describes a tree's names, attributes and content. */
export async function treeOf(files: FileSystem, directory: InodeId): Promise<unknown[]> {
  const entries = [];
  for await (const {
    name,
    status: { inode, kind },
  } of files.list(directory)) {
    const content = await (kind === "file" ? contentOf : treeOf)(files, inode);
    const status = await files.getStatus(inode);
    // Listing a directory commits its deferred entries, but its size may be cached from before that.
    const size = kind === "directory" ? 0 : status.size;
    entries.push([name, comparable({ ...status, size }), await files.listXattrs(inode), content]);
  }
  return entries;
}

async function contentOf(files: FileSystem, inode: InodeId): Promise<string> {
  const handle = await files.open(inode, { read: true, write: false });
  return digest(await handle.read(0, 1e7).finally(() => handle.close()));
}

function comparable({ kind, mode, uid, gid, size, nlink, mtime }: FileStatus): string {
  const time = mtime.sec < 256 ? mtime.sec : "now";
  return `${kind} ${mode.toString(8)} ${uid}:${gid} size ${size} links ${nlink} at ${time}`;
}

function digest(bytes: Uint8Array): string {
  return `${bytes.length} bytes ${createHash("sha256").update(bytes).digest("hex").slice(0, 8)}`;
}

function codeOf(error: unknown): string {
  if (error instanceof WeirError) return error.code;
  throw error;
}
