/**
 * Verifies short-circuit reads against the worker's checksums, one per 64 KiB unit of a block.
 *
 * Invariants
 * 1. A byte is returned only if its unit matched its checksum within the last `verifiedMs`. Without
 *    that memory, every 4 KiB read would cost 64 KiB.
 * 2. A read that copies a whole unit always verifies it.
 * 3. The checksums of at most `maxBlocks` blocks are cached.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import type { Clock } from "../../lib/clock.ts";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";
import { crc32 } from "../../lib/codec/crc32.ts";
import type { BlockCrcs } from "../../rpc/protocol/worker-api.ts";
import type { LocalBlockFile } from "./local-block-file.ts";

export const verifiedMs = 10_000;
/** Limit on the bytes that `verifyAll` reads. An open(2) waits for it, and may want few of them. */
export const maxVerifyAllBytes = 64 * 1024 * 1024;
const maxBlocks = 1024;
/** Bytes that `verifyAll` reads before it lets other requests run. */
const stepBytes = 1024 * 1024;
/** The buffer of the last widened read. A new one would cost a page fault for every 4 KiB. */
let spare: Buffer | undefined;

/** Positions and block indexes count from `base`. Neither function rejects. */
export interface ChecksumSource {
  /** Where the `length` readable bytes start in the `LocalBlockFile`. */
  readonly base: number;
  readonly length: number;
  readonly firstBlock: BlockCrcs;
  readonly blockSizeBytes: number;
  readonly clock: Pick<Clock, "monotonicMs">;
  /** Fetches a block's checksums. Returns undefined if the worker cannot supply them. */
  readonly fetch: (blockIndex: number) => Promise<BlockCrcs | undefined>;
  /** Called if the unit at byte `offset` of a block is corrupt, unreadable or has no checksum. */
  readonly onFailure: (blockIndex: number, offset: number) => Promise<void>;
}

interface Block extends BlockCrcs {
  /** For each unit, the monotonic time until which it counts as verified. */
  readonly untilMs: number[];
}

export class VerifiedBlockFile {
  /** The unverified file. */
  readonly file: LocalBlockFile;
  readonly #source: ChecksumSource;
  readonly #blocks = new Map<number, Block>();
  /** Number of readable bytes. */
  readonly length: number;

  constructor(file: LocalBlockFile, source: ChecksumSource) {
    this.file = file;
    this.#source = source;
    this.length = source.length;
    this.#remember(0, source.firstBlock);
  }

  /** Fills `target` from `position`. If it returns false, `target` holds garbage. */
  async read(target: Uint8Array, position: number): Promise<boolean> {
    if (position + target.length > this.length) return false;
    const { blockSizeBytes } = this.#source;
    for (let done = 0; done < target.length;) {
      const index = Math.floor((position + done) / blockSizeBytes);
      const offset = (position + done) % blockSizeBytes;
      const part = target.subarray(done, done + blockSizeBytes - offset);
      const failedAt = await this.#readBlock(index, offset, part);
      if (failedAt !== undefined) {
        await this.#source.onFailure(index, failedAt);
        return false;
      }
      done += part.length;
    }
    return true;
  }

  /**
   * Verifies all bytes that were not verified recently. Returns false if any is corrupt, or if
   * there are more than `maxVerifyAllBytes` of them.
   */
  async verifyAll(): Promise<boolean> {
    const { blockSizeBytes } = this.#source;
    const steps: number[] = [];
    for (let at = 0; at < this.length;) {
      const block = this.#blocks.get(Math.floor(at / blockSizeBytes));
      const offset = at % blockSizeBytes;
      if (block !== undefined && this.#isVerified(block, offset)) {
        at += Math.min(unitStart(offset) + unitBytes, blockSizeBytes) - offset;
        continue;
      }
      if (steps.push(at) * stepBytes > maxVerifyAllBytes) return false;
      at += stepBytes;
    }
    let buffer: Buffer | undefined;
    for (const at of steps) {
      buffer ??= Buffer.allocUnsafeSlow(Math.min(stepBytes, this.length));
      if (!(await this.read(buffer.subarray(0, this.length - at), at))) return false;
      await nextTurn();
    }
    return true;
  }

  /** Fills `target` from `offset` of a block. Returns the offset at which that failed, if it did. */
  async #readBlock(index: number, offset: number, target: Uint8Array): Promise<number | undefined> {
    const block = this.#blocks.get(index) ?? (await this.#fetch(index));
    const end = offset + target.length;
    if (block === undefined || end > block.length) return offset;
    const unitEnd = (at: number) => Math.min(unitStart(at) + unitBytes, block.length);
    // Widen the read to whole units at each end, unless that unit was verified recently.
    const from = this.#isVerified(block, offset) ? offset : unitStart(offset);
    const to = this.#isVerified(block, end - 1) ? end : unitEnd(end - 1);
    const wide = to - from === target.length ? undefined : takeBuffer(to - from);
    const bytes = wide?.subarray(0, to - from) ?? target;
    const { base, blockSizeBytes } = this.#source;
    if (!(await this.file.read(bytes, base + index * blockSizeBytes + from))) return to - 1;
    for (let at = unitStart(from); at < to; at += unitBytes) {
      if (at < from || unitEnd(at) > to) continue;
      if (!this.#verify(block, at, bytes.subarray(at - from, unitEnd(at) - from))) return at;
    }
    if (wide === undefined) return undefined;
    target.set(bytes.subarray(offset - from, end - from));
    // Only now is it certain that no disk read will still fill the buffer.
    if (wide.length <= 2 * stepBytes) spare = wide;
    return undefined;
  }

  async #fetch(index: number): Promise<Block | undefined> {
    const fetched = await this.#source.fetch(index);
    return this.#blocks.get(index) ?? (fetched && this.#remember(index, fetched));
  }

  #remember(index: number, { length, crcs }: BlockCrcs): Block {
    if (this.#blocks.size >= maxBlocks) this.#blocks.delete(this.#blocks.keys().next().value!);
    const block = { length, crcs, untilMs: crcs.map(() => Number.NEGATIVE_INFINITY) };
    this.#blocks.set(index, block);
    // If the block has grown since the lease, its last checksum covers the new bytes too.
    this.file.length = Math.max(this.file.length, index * this.#source.blockSizeBytes + length);
    return block;
  }

  #isVerified({ untilMs }: Block, offset: number): boolean {
    return this.#source.clock.monotonicMs() < untilMs[Math.floor(offset / unitBytes)]!;
  }

  #verify({ crcs, untilMs }: Block, offset: number, unit: Uint8Array): boolean {
    const isIntact = crc32(unit) === crcs[offset / unitBytes];
    untilMs[offset / unitBytes] = this.#source.clock.monotonicMs() + (isIntact ? verifiedMs : 0);
    return isIntact;
  }
}

function takeBuffer(minBytes: number): Buffer {
  const buffer = spare;
  spare = undefined;
  return buffer !== undefined && buffer.length >= minBytes
    ? buffer
    : Buffer.allocUnsafeSlow(minBytes);
}

function unitStart(offset: number): number {
  return offset - (offset % unitBytes);
}
