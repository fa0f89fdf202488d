/** The files of the "bytes" workload as a program has them on a FUSE mount. */
import { constants } from "node:fs";
import { type FileHandle, open, rename, unlink, utimes } from "node:fs/promises";
import { join } from "node:path";
import { WeirError } from "../../src/lib/errors.ts";
import type { Files, Handle } from "./perform.ts";

const { O_APPEND, O_CREAT, O_DIRECT, O_RDONLY, O_RDWR, O_TRUNC, O_WRONLY } = constants;
const flagsOf = { r: O_RDONLY, "r+": O_RDWR, a: O_WRONLY | O_APPEND };

const pageBytes = 4096;
/** What the kernel hands to the mount in one request, however it lies in memory. */
export const requestBytes = 2 ** 20 - pageBytes;

declare const WebAssembly: { Memory: new (size: { initial: number }) => { buffer: ArrayBuffer } };
/** A MiB that begins with a page, as no other memory in Node does. */
const pages = Buffer.from(new WebAssembly.Memory({ initial: 16 }).buffer);

/**
 * What `isOwn` is read through the kernel's cache. All else goes past it, in one request for each call: the kernel would cut it into
 * pages, between which a file may change.
 */
export function mountedFiles(mountPoint: string, isOwn: (path: string) => boolean): Files {
  const at = (path: string) => join(mountPoint, path);
  return {
    touch: (path) => told(utimes(at(path), new Date(), new Date())),
    rename: (from, to) => told(rename(at(from), at(to))),
    remove: (path) => told(unlink(at(path))),
    open: (path, mode = "r") =>
      openFile(at(path), flagsOf[mode] | (mode === "r" && isOwn(path) ? 0 : O_DIRECT)),
    writeFile: async (path, pieces) => {
      const file = await openFile(at(path), flagsOf.a | O_CREAT | O_TRUNC | O_DIRECT);
      try {
        for (const piece of pieces) await file.write(0, piece);
      } finally {
        await file.close();
      }
    },
  };
}

async function openFile(path: string, flags: number): Promise<Handle> {
  const file = await told(open(path, flags, 0o644));
  return {
    readInto: async (target, offset) =>
      (flags & O_DIRECT) === 0
        ? (await told(file.read(target, 0, target.length, offset))).bytesRead
        : readPages(file, target, offset),
    write: (offset, bytes) => told(file.write(bytes, 0, bytes.length, offset)),
    truncate: (size) => told(file.truncate(size)),
    close: () => told(file.close()),
  };
}

/** Where the kernel reads the file of a tier by itself, O_DIRECT has the rules of that disk. */
async function readPages(file: FileHandle, target: Uint8Array, offset: number): Promise<number> {
  const before = offset % pageBytes;
  const length = Math.ceil((before + target.length) / pageBytes) * pageBytes;
  const { bytesRead } = await told(file.read(pages, 0, length, offset - before));
  return pages.copy(target, 0, before, bytesRead);
}

/** An errno does not say whether the call has had its effect. */
async function told<T>(call: Promise<T>): Promise<T> {
  try {
    return await call;
  } catch (cause) {
    const { code, message } = cause as NodeJS.ErrnoException;
    const ours = code === "ENOENT" ? "NotFound" : "Unavailable";
    throw new WeirError(ours, message, { cause, outcome: "unknown" });
  }
}
