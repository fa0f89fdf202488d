/**
 * Generates random file system calls. A call gives the same result in identical trees, so a local
 * directory serves as the model for one on a mount.
 */
import { createHash } from "node:crypto";
import * as fs from "node:fs";
import { join } from "node:path";
import type { Random } from "../../../src/lib/clock.ts";

/** A directory and its open files, which are numbered identically in all trees. */
export interface Tree {
  readonly root: string;
  /** Other processes make calls in it too. */
  readonly isShared: boolean;
  readonly open: Map<number, number>;
}

export interface Call {
  readonly text: string;
  /** Makes the call and returns a JSON-comparable result. @throws Error with the errno `code` */
  readonly make: (tree: Tree) => unknown;
}

const names = ["a", "b", "c", "d", "e"];
const flags = ["r", "r+", "w", "w+", "a", "a+", "wx"];
const maxOpen = 8;
const noise = Buffer.alloc(1 << 20);

/** Generates calls and tracks the files they leave open. */
export class Calls {
  readonly #random: Random;
  readonly #open = new Map<number, string>();
  #next = 1;

  constructor(random: Random) {
    this.#random = random;
    for (let i = 0; i < noise.length; i++) noise[i] = random.below(256);
  }

  draw(): Call {
    const kinds = this.#open.size === 0 ? onNames : [...onNames, ...onFiles];
    return this.#of(kinds)(this);
  }

  below(limit: number): number {
    return this.#random.below(limit);
  }

  path(): string {
    return Array.from({ length: 1 + this.below(3) }, () => this.#of(names)).join("/");
  }

  /** Returns a size that is usually small and occasionally large. */
  size(): number {
    return this.below(this.#of([20, 5000, 70_000, 400_000]));
  }

  data(): Buffer {
    const from = this.below(noise.length / 2);
    return noise.subarray(from, from + this.size());
  }

  opening(): Call {
    const [path, how, number] = [this.path(), this.#of(flags), this.#next++];
    return {
      text: `open ${path} ${how} as ${number}`,
      make: ({ root, open }) => {
        const descriptor = fs.openSync(join(root, path), how);
        open.set(number, descriptor);
        this.#open.set(number, `${number} (${path} ${how})`);
      },
    };
  }

  closing(): Call {
    const number = this.#of([...this.#open.keys()]);
    return {
      text: `close ${this.#open.get(number)!}`,
      make: ({ open }) => {
        this.#open.delete(number);
        const descriptor = open.get(number)!;
        open.delete(number);
        fs.closeSync(descriptor);
      },
    };
  }

  /** A call on a file that is open. */
  on(text: string, make: (descriptor: number) => unknown): Call {
    const number = this.#of([...this.#open.keys()]);
    return {
      text: `${text} on ${this.#open.get(number)!}`,
      make: ({ open }) => make(open.get(number)!),
    };
  }

  get isFull(): boolean {
    return this.#open.size >= maxOpen;
  }

  #of<T>(values: readonly T[]): T {
    return values[this.below(values.length)]!;
  }
}

type Kind = (calls: Calls) => Call;

/** A call on one path. */
const at =
  (name: string, make: (path: string) => unknown): Kind =>
  (calls) => {
    const path = calls.path();
    return { text: `${name} ${path}`, make: ({ root }) => make(join(root, path)) };
  };

/** A call on two paths. */
const between =
  (name: string, make: (from: string, to: string) => unknown): Kind =>
  (calls) => {
    const [from, to] = [calls.path(), calls.path()];
    const text = `${name} ${from} ${to}`;
    return { text, make: ({ root }) => make(join(root, from), join(root, to)) };
  };

const onNames: readonly Kind[] = [
  (calls) => (calls.isFull ? calls.closing() : calls.opening()),
  (calls) => (calls.isFull ? calls.closing() : calls.opening()),
  at("mkdir", (path) => fs.mkdirSync(path)),
  at("mkdir", (path) => fs.mkdirSync(path)),
  at("rmdir", (path) => fs.rmdirSync(path)),
  at("unlink", (path) => fs.unlinkSync(path)),
  at("stat", (path) => shown(fs.statSync(path))),
  at("lstat", (path) => shown(fs.lstatSync(path))),
  at("readlink", (path) => fs.readlinkSync(path)),
  at("read all of", (path) => digest(fs.readFileSync(path))),
  at("list", (path) =>
    fs
      .readdirSync(path, { withFileTypes: true })
      .map((entry) => [entry.name, entry.isDirectory(), entry.isFile()])
      .sort(([a], [b]) => (a! < b! ? -1 : 1)),
  ),
  between("rename", (from, to) => fs.renameSync(from, to)),
  between("link", (from, to) => fs.linkSync(from, to)),
  (calls) => {
    const [from, to] = [calls.path(), calls.path()];
    const make = (tree: Tree) => copy(join(tree.root, from), join(tree.root, to), tree);
    return { text: `copy ${from} ${to}`, make };
  },
  (calls) => {
    const [target, path] = [calls.path(), calls.path()];
    const make = ({ root }: Tree) => fs.symlinkSync(target, join(root, path));
    return { text: `symlink ${target} ${path}`, make };
  },
  (calls) => {
    const [path, data] = [calls.path(), calls.data()];
    const make = ({ root }: Tree) => fs.writeFileSync(join(root, path), data);
    return { text: `write ${data.length} to ${path}`, make };
  },
  (calls) => {
    const [path, data] = [calls.path(), calls.data()];
    const make = ({ root }: Tree) => fs.appendFileSync(join(root, path), data);
    return { text: `append ${data.length} to ${path}`, make };
  },
  (calls) => {
    const [path, size] = [calls.path(), calls.size()];
    const make = ({ root }: Tree) => fs.truncateSync(join(root, path), size);
    return { text: `truncate ${path} to ${size}`, make };
  },
  (calls) => {
    const [path, mode] = [calls.path(), 0o700 + calls.below(0o100)];
    const make = ({ root }: Tree) => fs.chmodSync(join(root, path), mode);
    return { text: `chmod ${mode.toString(8)} ${path}`, make };
  },
  (calls) => {
    const [path, seconds] = [calls.path(), calls.below(1e9)];
    const make = ({ root }: Tree) => {
      fs.utimesSync(join(root, path), seconds, seconds);
      return fs.statSync(join(root, path)).mtimeMs;
    };
    return { text: `set the times of ${path} to ${seconds}`, make };
  },
];

const onFiles: readonly Kind[] = [
  (calls) => calls.closing(),
  (calls) => calls.on("stat", (file) => shown(fs.fstatSync(file))),
  (calls) => calls.on("sync", (file) => fs.fsyncSync(file)),
  (calls) => {
    const size = calls.size();
    return calls.on(`truncate to ${size}`, (file) => fs.ftruncateSync(file, size));
  },
  (calls) => {
    const data = calls.data();
    return calls.on(`write ${data.length}`, (file) => fs.writeSync(file, data));
  },
  (calls) => {
    const [data, from] = [calls.data(), calls.below(300_000)];
    const make = (file: number) => fs.writeSync(file, data, 0, data.length, from);
    return calls.on(`write ${data.length} at ${from}`, make);
  },
  (calls) => {
    const [length, from] = [1 + calls.size(), calls.below(400_000)];
    return calls.on(`read ${length} at ${from}`, (file) => digest(readAt(file, { from, length })));
  },
];

function copy(from: string, to: string, { isShared }: Tree): void {
  // The result for a directory depends on its size, which varies by file system.
  if (fs.statSync(from).isDirectory()) return;
  // On any file system, Node's copyFile loops forever if the source is truncated concurrently.
  if (isShared) fs.writeFileSync(to, fs.readFileSync(from));
  else fs.copyFileSync(from, to);
}

function readAt(file: number, { from, length }: { from: number; length: number }): Buffer {
  const bytes = Buffer.alloc(length);
  return bytes.subarray(0, fs.readSync(file, bytes, 0, length, from));
}

function digest(bytes: Buffer): readonly unknown[] {
  return [bytes.length, createHash("md5").update(bytes).digest("hex")];
}

/** Returns the portable attributes, which exclude a directory's link count and size. */
function shown(stats: fs.Stats): readonly unknown[] {
  const { size, nlink, mode } = stats;
  return stats.isDirectory() ? ["directory", mode] : [mode, size, nlink];
}
