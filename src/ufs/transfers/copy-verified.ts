/** Reads the bytes of an upload from a tier. It never waits for a disk, so any thread can run it. */
import { readSync } from "node:fs";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";
import { crc32 } from "../../lib/codec/crc32.ts";
import { WeirError } from "../../lib/errors.ts";
import { shareEventLoop } from "../../lib/event-loop.ts";
import { copyBytes } from "../../lib/memory/buffer-pool.ts";

/** This much stays in the processor's cache between its copy and its checksum. */
const stepBytes = 4 * unitBytes;

/** Whole checksum units, in shared memory or at a position of a file in memory. */
export interface Units {
  readonly source: Uint8Array | { readonly fd: number; readonly position: number };
  readonly crcs: readonly number[];
}

/** Fills `target` with the units. It verifies the copy, which cannot change. @throws WeirError `Corrupt` */
export async function copyVerified({ source, crcs }: Units, target: Uint8Array): Promise<void> {
  for (let at = 0; at < target.length; at += stepBytes) {
    const step = target.subarray(at, at + stepBytes);
    await shareEventLoop(step.length);
    if (source instanceof Uint8Array) copyBytes(source.subarray(at, at + step.length), step);
    else if (readSync(source.fd, step, 0, step.length, source.position + at) < step.length)
      throw new WeirError("Corrupt", "Cannot read a block: its file is too short");
    for (let unit = 0; unit < step.length; unit += unitBytes) {
      if (crc32(step.subarray(unit, unit + unitBytes)) !== crcs[(at + unit) / unitBytes])
        throw new WeirError("Corrupt", "Cannot read a block: checksum mismatch");
    }
  }
}
