/**
 * A load generator process for the `fuse` benchmark. It receives work by IPC, performs it with
 * blocking system calls as most programs do, and replies with its measurements.
 */
import { closeSync, fsyncSync, mkdirSync, openSync, readSync, statSync, writeSync } from "node:fs";
import { join } from "node:path";

export const requestBytes = 1024 * 1024;
export const smallBytes = 4096;

/** One process's share of [0, count): every `lanes`th number, starting at `lane`. */
interface Share {
  readonly path: string;
  readonly count: number;
  readonly lane: number;
  readonly lanes: number;
}

const large = Buffer.alloc(requestBytes, "weir");
const small = large.subarray(0, smallBytes);

const works = {
  /** Writes a file in `count` requests, then calls fsync. */
  write: (share: Share) =>
    withFile(share.path, "w", (file) => {
      each(share, () => writeSync(file, large));
      fsyncSync(file);
    }),
  read: (share: Share) =>
    withFile(share.path, "r", (file) => each(share, (i) => fill(file, large, i * requestBytes))),
  /** Reads a file of 2^n pages with a stride that defeats read-ahead. */
  readRandomly: (share: Share) => {
    const pages = statSync(share.path).size / smallBytes;
    const at = (i: number) => ((i * 7919) % pages) * smallBytes;
    withFile(share.path, "r", (file) => each(share, (i) => fill(file, small, at(i))));
  },
  /** Creates small files in one directory. */
  create: (share: Share) =>
    each(share, (i) => withFile(fileIn(share, i), "w", (file) => writeSync(file, small))),
  /** Uses one directory per process, because the kernel serializes creates in a directory. */
  createApart: (share: Share): void => {
    const path = join(share.path, String(share.lane));
    mkdirSync(path);
    works.create({ ...share, path });
  },
  stat: (share: Share) => each(share, (i) => statSync(fileIn(share, i))),
  firstBytes: (share: Share) => untilFirstBytes(share, { withOpen: false }),
  openAndFirstBytes: (share: Share) => untilFirstBytes(share, { withOpen: true }),
};

export interface Work extends Share {
  readonly kind: keyof typeof works;
}

/** Returns each small file's time to first byte in ms, with or without the `open`. */
function untilFirstBytes(share: Share, { withOpen }: { readonly withOpen: boolean }): number[] {
  const times: number[] = [];
  each(share, (i) => {
    const requestedAtMs = performance.now();
    withFile(fileIn(share, i), "r", (file) => {
      const fromMs = withOpen ? requestedAtMs : performance.now();
      fill(file, small, 0);
      times.push(performance.now() - fromMs);
    });
  });
  return times;
}

function each({ count, lane, lanes }: Share, step: (i: number) => unknown): void {
  for (let i = lane; i < count; i += lanes) step(i);
}

function fileIn({ path }: Share, i: number): string {
  return join(path, `f${String(i)}`);
}

function withFile(path: string, flags: "r" | "w", use: (file: number) => unknown): void {
  const file = openSync(path, flags);
  use(file);
  closeSync(file);
}

function fill(file: number, buffer: Buffer, position: number): void {
  const got = readSync(file, buffer, 0, buffer.length, position);
  if (got !== buffer.length)
    throw new Error(`Wrong read length: ${String(got)} bytes at ${String(position)}`);
}

if (process.argv[1] === import.meta.filename) {
  process.on("message", (work: Work) => process.send!(works[work.kind](work) ?? []));
  process.send!([]);
}
