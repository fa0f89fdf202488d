/** File system helpers for complete and durable writes. */
import type { TierFile } from "./guarded-file.ts";
import { open } from "node:fs/promises";
import { dirname } from "node:path";

/** Calls fsync(2) on a file, or on a directory to make its entries durable. */
export async function syncPath(path: string | Buffer): Promise<void> {
  const handle = await open(path, "r");
  try {
    await handle.sync();
  } finally {
    await handle.close();
  }
}

/** Syncs the ancestors of `directory` after a recursive mkdir, up to `firstCreated`'s parent. */
export async function syncParents(directory: string, firstCreated: string): Promise<void> {
  const top = dirname(firstCreated);
  let at = directory;
  do {
    at = dirname(at);
    await syncPath(at);
  } while (at !== top && at !== dirname(at));
}

/** Writes all of `bytes` at `position`, continuing after short writes. */
export async function writeAll(
  file: Pick<TierFile, "write">,
  bytes: Uint8Array,
  position: number,
): Promise<void> {
  for (let at = 0; at < bytes.length;) {
    at += (await file.write(bytes, at, bytes.length - at, position + at)).bytesWritten;
  }
}

/** Writes all `pieces`, with a single writev if possible, and returns their total length. */
export async function writeAllFully(
  file: Pick<TierFile, "write" | "writev">,
  pieces: readonly Uint8Array[],
  position: number,
): Promise<number> {
  let length = 0;
  let left = pieces.length > 1 ? (await file.writev(pieces, position)).bytesWritten : 0;
  for (const piece of pieces) {
    const written = Math.min(left, piece.length);
    left -= written;
    await writeAll(file, piece.subarray(written), position + length + written);
    length += piece.length;
  }
  return length;
}

/** Awaits a system call. Returns undefined if it fails with one of the errno `codes`. */
export function ignoring<T>(call: Promise<T>, ...codes: string[]): Promise<T | undefined> {
  return call.catch((error: unknown) => {
    if (codes.includes((error as NodeJS.ErrnoException).code ?? "")) return undefined;
    throw error;
  });
}
