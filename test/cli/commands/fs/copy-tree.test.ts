import assert from "node:assert/strict";
import { copyTree } from "../../../../src/cli/commands/fs/copy-tree.ts";
import { WeirError } from "../../../../src/lib/errors.ts";
import type { FileStatus } from "../../../../src/rpc/protocol/namespace.ts";

type Copier = Parameters<typeof copyTree>[0];

/** A fake namespace in which two paths may refer to the same file. */
class Files {
  readonly #inodes = new Map<string, { readonly inode: number; text: string }>();

  constructor(of: Readonly<Record<string, { inode: number; text: string }>>) {
    for (const [path, file] of Object.entries(of)) this.#inodes.set(path, file);
  }

  text(path: string): string | undefined {
    return this.#inodes.get(path)?.text;
  }

  #status(path: string): FileStatus {
    const file = this.#inodes.get(path);
    const isAbove = [...this.#inodes.keys()].some((each) => each.startsWith(`${path}/`));
    if (file === undefined && !isAbove) throw new WeirError("NotFound", `Cannot find "${path}"`);
    const kind = file === undefined ? "directory" : "file";
    return { kind, inode: file?.inode ?? 1, mode: 0o644 } as FileStatus;
  }

  get client(): Copier {
    const of = this.#inodes;
    const status = (path: string) => this.#status(path);
    const client: Partial<Copier> = {
      stat: async (path) => status(path),
      async *walk(path) {
        yield { path, status: status(path) };
        for (const each of of.keys()) {
          if (each.startsWith(`${path}/`)) yield { path: each, status: status(each) };
        }
      },
      async *readFile(path) {
        yield Buffer.from(of.get(path)!.text);
      },
      async writeFile(path, source) {
        const file = of.get(path) ?? { inode: 100 + of.size, text: "" };
        of.set(path, file);
        file.text = "";
        for await (const chunk of source as AsyncIterable<Uint8Array>) {
          file.text += Buffer.from(chunk).toString();
        }
        return status(path);
      },
      mkdir: async (path) => status(path),
      setAttributes: async (path) => status(path),
    };
    return client as Copier;
  }
}

describe("a recursive copy", () => {
  it("reports and skips a source that is a hard link to its target, and copies the rest", async () => {
    const shared = { inode: 2, text: "unchanged" };
    const files = new Files({
      "/snap/kept": shared,
      "/snap/lost": { inode: 3, text: "before" },
      "/photos/kept": shared,
      "/photos/lost": { inode: 4, text: "after" },
    });
    const options = { recursive: true, preserve: false };
    await assert.rejects(
      copyTree(files.client, "/snap", "/photos", options),
      /Cannot copy "\/snap\/kept": it and "\/photos\/kept" are the same file/,
    );
    assert.equal(files.text("/photos/kept"), "unchanged");
    assert.equal(files.text("/photos/lost"), "before");
  });
});
