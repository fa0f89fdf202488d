/** One directory as seen through one FUSE mount. Every call is recorded in the history. */
import * as fs from "node:fs/promises";
import { join } from "node:path";
import { sleep } from "../../src/lib/clock.ts";
import type { ClientStart } from "../client-start.ts";
import type { Action, LeaseOperation } from "./checker.ts";

/** Every second mount has the `defer_commits` option. */
export function defersCommits(mount: number): boolean {
  return mount % 2 === 1;
}

export class Directory {
  readonly #start: ClientStart;
  readonly #mount: number;
  readonly #name: string;
  #path: string;
  #handle: fs.FileHandle | undefined;

  constructor(start: ClientStart, mount: number, name: string) {
    this.#start = start;
    this.#mount = mount;
    this.#name = name;
    this.#path = join(start.directory, `client-${mount}`, name);
  }

  create(): Promise<boolean> {
    return this.#record("", { kind: "prepare" }, async (path) => {
      await fs.mkdir(path);
      await this.#sync();
    });
  }

  /**
   * Makes later calls start at a descriptor of the directory. The root is contended, so a path
   * through it would wait out every partition instead of using the lease.
   */
  open(): Promise<boolean> {
    return this.#record("", { kind: "prepare" }, async (path) => {
      this.#handle = await fs.open(path);
      this.#path = `/proc/self/fd/${this.#handle.fd}`;
    });
  }

  async close(): Promise<void> {
    await this.#handle?.close();
  }

  /** Creates a file (`wx`), or overwrites an existing one. */
  write(name: string, content: string, flag: "wx" | "w" | "r+"): Promise<boolean> {
    return this.#change(
      name,
      content,
      (path) => fs.writeFile(path, content, { flag }),
      flag !== "wx",
    );
  }

  /** Creates a file without syncing it, even on a `defer_commits` mount. */
  writeUnsynced(name: string, content: string): Promise<boolean> {
    const action = {
      kind: "change",
      content,
      isQueued: defersCommits(this.#mount),
      isInPlace: false,
    } as const;
    return this.#record(name, action, (path) => fs.writeFile(path, content));
  }

  replace(name: string, content: string): Promise<boolean> {
    return this.#change(name, content, async (path) => {
      await fs.writeFile(`${path}.new`, content);
      await fs.rename(`${path}.new`, path);
    });
  }

  remove(name: string): Promise<boolean> {
    return this.#change(name, null, (path) => fs.unlink(path));
  }

  /** Creates a file with O_EXCL and keeps it open for `openMs`. */
  claim(name: string, openMs: number): Promise<boolean> {
    const content = `mount ${this.#mount}`;
    return this.#record(name, { kind: "claim", content }, async (path) => {
      const file = await fs.open(path, "wx").catch(nullFor("EEXIST"));
      if (file === null) return null;
      try {
        await file.write(content);
        await sleep(openMs);
      } finally {
        await file.close();
      }
      await this.#sync();
      return content;
    });
  }

  look(kind: "read" | "stat" | "list", name: string): Promise<boolean> {
    return this.#record(name, { kind }, async (path) => {
      if (kind === "read") return fs.readFile(path, "utf8").catch(nullFor("ENOENT"));
      if (kind === "stat") return fs.stat(path).then(() => "", nullFor("ENOENT"));
      return (await fs.readdir(this.#path)).includes(name) ? "" : null;
    });
  }

  #change(
    name: string,
    content: string | null,
    call: (path: string) => Promise<void>,
    isInPlace = false,
  ) {
    return this.#record(
      name,
      { kind: "change", content, isQueued: false, isInPlace },
      async (path) => {
        await call(path);
        await this.#sync();
      },
    );
  }

  async #sync(): Promise<void> {
    if (!defersCommits(this.#mount)) return;
    const directory = await fs.open(this.#path);
    await directory.sync().finally(() => directory.close());
  }

  /** Returns whether the call succeeded. */
  async #record(name: string, action: Action, call: (path: string) => Promise<unknown>) {
    const { client, rateLimit, record } = this.#start;
    await rateLimit();
    const calledNs = process.hrtime.bigint();
    const result = await call(join(this.#path, name)).then(
      (value) => {
        const output = typeof value === "string" ? value : null;
        return { kind: "ok", output, position: 0 } as const;
      },
      (error: unknown) => ({ kind: "unknown", code: (error as Error).message }) as const,
    );
    const returnedNs = process.hrtime.bigint();
    const input = { ...action, path: join(this.#name, name), mount: this.#mount };
    const operation: LeaseOperation = { client, input, calledNs, returnedNs, result };
    record(operation);
    return result.kind === "ok";
  }
}

function nullFor(code: string): (error: unknown) => null {
  return (error) => {
    if ((error as NodeJS.ErrnoException).code !== code) throw error;
    return null;
  };
}
