/**
 * Manages the sealed, active and next segments of an open journal. The next segment is preallocated
 * in the background, so rolling over costs one ordinary write.
 *
 * Invariants
 * 1. A segment is renamed into place after its header and zeros are durable. Before its first
 *    write, the directory is synced and a `next` record in the active segment announces it.
 *    Recovery can therefore detect a missing last segment.
 * 2. The active segment reserves one sector for that announcement.
 * 3. Sealed segments are deleted oldest first, each durably, so a crash leaves no gap.
 * 4. A deletion that failed or was cut short by a crash is resumed without another compaction. A
 *    full disk accepts no entries, so there might never be one.
 */
import type { Logger } from "../lib/logger.ts";
import type { JournalFiles, SegmentWriter } from "./files.ts";
import {
  encodeFrame,
  encodeSegmentHeader,
  type FramePosition,
  frameBytes,
  type JournalRecord,
  recordBytes,
  sectorBytes,
} from "./format.ts";
import type { Opening, Segment } from "./opening.ts";
import { nameOfSegment } from "./recovery.ts";
import { fileFormatVersion } from "../lib/codec/format-version.ts";
import type { Clock } from "../lib/clock.ts";
import { policies } from "../lib/retry/policies.ts";
import { Retry } from "../lib/retry/retry.ts";

/**
 * The first segment is small, so that a new journal opens quickly. Each later segment is up to four
 * times larger than the previous one.
 */
const firstSegmentBytes = 1024 * 1024;
const scratchBytes = 256 * 1024;
const temporaryName = "next.tmp";

interface OpenSegment {
  readonly segment: Segment;
  readonly writer: SegmentWriter;
}

export class Segments {
  readonly #files: JournalFiles;
  readonly #segmentBytes: number;
  readonly #reservedDiskBytes: number;
  readonly #space: DiskSpace;
  readonly #newSalt: () => number;
  readonly #logger: Logger;
  readonly #clock: Clock;
  /** Reusable frame buffer. This is safe because only one write is in flight at a time. */
  readonly #scratch = Buffer.allocUnsafeSlow(scratchBytes);
  readonly #sealed: Segment[] = [];
  #active: OpenSegment | undefined;
  /** The preallocated next segment, already synced and open. */
  #next: OpenSegment | undefined;
  #preparing: Promise<void> | undefined;
  #preparingBytes = 0;
  /** Preallocation failed and will not be retried until the segment is needed. */
  #hasFailed = false;
  #removal: Promise<void> | undefined;
  /** The latest argument of `removeSegmentsThrough`. A reset lowers it. */
  #removableIndex = 0;
  readonly #removalRetry = new Retry(policies.background);
  #cancelRemovalRetry: (() => void) | undefined;

  constructor(options: {
    files: JournalFiles;
    segmentBytes: number;
    reservedDiskBytes: number;
    space: DiskSpace;
    newSalt: () => number;
    logger: Logger;
    clock: Clock;
  }) {
    this.#files = options.files;
    this.#segmentBytes = Math.ceil(options.segmentBytes / sectorBytes) * sectorBytes;
    this.#reservedDiskBytes = options.reservedDiskBytes;
    this.#space = options.space;
    this.#newSalt = options.newSalt;
    this.#logger = options.logger;
    this.#clock = options.clock;
  }

  /**
   * Takes over the recovered segments and erases torn writes. Rewrites the last frame, because
   * after a failed sync in an earlier process it may exist only as clean pages in the page cache.
   */
  async adopt({ sealed, active, unused }: Opening): Promise<void> {
    if (unused !== undefined) {
      const writer = await this.#files.openWriter(unused.segment.name);
      this.#next = { segment: unused.segment, writer };
      await eraseTornTail(this.#next, unused.tornEnd);
    }
    if (active === undefined) return;
    const { segment, lastFrame, tornEnd } = active;
    this.#sealed.push(...sealed);
    this.#active = { segment, writer: await this.#files.openWriter(segment.name) };
    await this.#active.writer.write(lastFrame, segment.end - lastFrame.length);
    await eraseTornTail(this.#active, tornEnd);
  }

  get isEmpty(): boolean {
    return this.#active === undefined;
  }

  /** Returns whether a frame of this size fits in the active segment. */
  fits(bytes: number): boolean {
    if (this.#active === undefined) return false;
    const { header, end, isNextAnnounced } = this.#active.segment;
    return end + bytes + (isNextAnnounced ? 0 : sectorBytes) <= header.sizeBytes;
  }

  /** Whether the next segment has been preallocated. */
  get hasNext(): boolean {
    return this.#next !== undefined;
  }

  /** Whether rolling over and deleting the active segment would free disk space overall. */
  get rollingFreesSpace(): boolean {
    return this.hasNext && (this.#active?.segment.header.sizeBytes ?? 0) > firstSegmentBytes;
  }

  /**
   * Returns the `next` record that notes the preallocated segment's existence in the active one.
   * Empty if no segment is preallocated or the record has already been written.
   */
  get announcement(): readonly JournalRecord[] {
    if (this.#next === undefined || this.#active?.segment.isNextAnnounced !== false) return [];
    return [{ type: "next", startOffset: this.#next.segment.header.startOffset }];
  }

  /** Durably writes one frame to the active segment. The caller must check that it fits. */
  async write(records: readonly JournalRecord[], maxIndex: number): Promise<void> {
    const { segment, writer } = this.#active!;
    const frame = encodeFrame(records, positionIn(segment), this.#scratch);
    await writer.write(frame, segment.end);
    segment.end += frame.length;
    segment.maxIndex = Math.max(segment.maxIndex, maxIndex);
    segment.isNextAnnounced ||= records[records.length - 1]?.type === "next";
    if (segment.end * 2 > segment.header.sizeBytes) this.#prepareNext();
  }

  /**
   * Switches to the next segment. Its first frame holds the `head` records, a `link` record that
   * identifies the previous segment, and then `records`.
   */
  async roll(
    head: readonly JournalRecord[],
    records: readonly JournalRecord[],
    maxIndex: number,
  ): Promise<void> {
    const first = [...head];
    const previous = this.#active;
    if (previous !== undefined) {
      const { header, end } = previous.segment;
      // This offset is recomputed below if one more frame is written to the old segment.
      const previousEnd = header.startOffset + end;
      first.push({ type: "link", previousEnd, previousSalt: header.salt });
    }
    first.push(...records);
    let bytes = 0;
    for (const record of first) bytes += recordBytes(record);
    await this.#provideNext(sectorBytes + frameBytes(bytes) + sectorBytes);
    const { announcement } = this;
    if (announcement.length > 0) {
      await this.write(announcement, 0);
      const { header, end } = previous!.segment;
      const previousEnd = header.startOffset + end;
      first[head.length] = { type: "link", previousEnd, previousSalt: header.salt };
    }
    const next = this.#next!;
    this.#next = undefined;
    this.#hasFailed = false;
    this.#active = next;
    if (previous !== undefined) this.#sealed.push(previous.segment);
    try {
      await this.write(first, maxIndex);
    } finally {
      await previous?.writer.close();
    }
  }

  /** Waits for a next segment of at least `minBytes`. */
  async #provideNext(minBytes: number): Promise<void> {
    this.#prepareNext();
    await this.#preparing;
    if (this.#next !== undefined && this.#next.segment.header.sizeBytes >= minBytes) return;
    await this.#next?.writer.close();
    this.#next = undefined;
    await this.#prepare(Math.ceil(minBytes / sectorBytes) * sectorBytes + 64 * sectorBytes);
  }

  #prepareNext(): void {
    if (this.#next !== undefined || this.#preparing !== undefined || this.#hasFailed) return;
    this.#preparing = this.#prepare(this.#nextSize())
      .catch((thrown: unknown) => {
        this.#hasFailed = true;
        // A failed preallocation loses no records, so only warn. It is retried with a smaller size
        // when the segment is needed.
        this.#logger.warn({ error: String(thrown) }, "cannot preallocate the next segment");
      })
      .finally(() => {
        this.#preparing = undefined;
      });
    // Refresh the cached free space. A failure is ignored, because journal writes report disk
    // errors.
    this.#space.check().catch(() => undefined);
  }

  async #prepare(sizeBytes: number): Promise<void> {
    const files = this.#files;
    const active = this.#active?.segment.header;
    const startOffset = active === undefined ? 0 : active.startOffset + active.sizeBytes;
    const header = { version: fileFormatVersion, salt: this.#newSalt(), startOffset, sizeBytes };
    const name = nameOfSegment(startOffset);
    this.#preparingBytes = sizeBytes;
    let writer: SegmentWriter | undefined;
    try {
      await files.create(temporaryName, sizeBytes, encodeSegmentHeader(header));
      writer = await files.openWriter(temporaryName);
      // This replaces any preallocated segment that was too small for the next frame.
      await files.rename(temporaryName, name);
      await files.syncDirectory();
      const segment = { name, header, end: sectorBytes, maxIndex: 0, isNextAnnounced: false };
      this.#next = { segment, writer };
    } catch (thrown) {
      await writer?.close();
      throw thrown;
    } finally {
      this.#preparingBytes = 0;
    }
  }

  #nextSize(): number {
    const free = this.#space.freeBytes;
    if (free < this.#reservedDiskBytes + this.#segmentBytes) {
      return Math.min(firstSegmentBytes, this.#segmentBytes);
    }
    const previous = this.#active?.segment.header.sizeBytes ?? firstSegmentBytes / 4;
    return Math.min(this.#segmentBytes, previous * 4);
  }

  /**
   * Marks all sealed segments as deletable. Called after a reset or a full compaction, when none of
   * their entries are part of the log any more.
   */
  forgetEntries(): void {
    for (const segment of this.#sealed) segment.maxIndex = 0;
  }

  /** Deletes sealed segments with no entry above `index`, oldest first, in the background. */
  removeSegmentsThrough(index: number): void {
    this.#removableIndex = index;
    this.#removal = (this.#removal ?? Promise.resolve()).then(async () => {
      this.#cancelRemovalRetry?.();
      while (this.#sealed.length > 0 && this.#sealed[0]!.maxIndex <= index) {
        try {
          await this.#files.remove(this.#sealed[0]!.name);
          await this.#files.syncDirectory();
        } catch (thrown) {
          this.#logger.warn({ error: String(thrown) }, "cannot remove a segment, will try again");
          const pauseMs = this.#removalRetry.nextPauseMs();
          const again = () => this.removeSegmentsThrough(this.#removableIndex);
          this.#cancelRemovalRetry = this.#clock.after(pauseMs, again);
          return;
        }
        this.#removalRetry.reset();
        this.#sealed.shift();
        // Refresh the free space so that appends blocked by a full disk resume promptly.
        this.#space.check().catch(() => undefined);
      }
    });
  }

  sizeBytes(): number {
    let total = this.#active?.segment.header.sizeBytes ?? 0;
    total += this.#next?.segment.header.sizeBytes ?? this.#preparingBytes;
    for (const segment of this.#sealed) total += segment.header.sizeBytes;
    return total;
  }

  /** Waits for background preallocation and deletion, then closes the files. */
  async close(): Promise<void> {
    await this.#preparing;
    await this.#removal;
    this.#cancelRemovalRetry?.();
    await this.#next?.writer.close();
    await this.#active?.writer.close();
    this.#next = this.#active = undefined;
  }
}

function positionIn({ header, end }: Segment): FramePosition {
  return { offset: header.startOffset + end, salt: header.salt };
}

/** Zeroes the bytes between the last valid frame and `tornEnd`. */
async function eraseTornTail({ segment, writer }: OpenSegment, tornEnd: number): Promise<void> {
  if (tornEnd > segment.end) await writer.write(Buffer.alloc(tornEnd - segment.end), segment.end);
}

const checkEveryMs = 1000;

/** Caches a disk's free space, so that checking it before every write is cheap. */
export class DiskSpace {
  readonly #files: Pick<JournalFiles, "freeBytes">;
  readonly #clock: Clock;
  #freeBytes = Number.MAX_SAFE_INTEGER;
  #checkedAtMs = Number.NEGATIVE_INFINITY;

  constructor(files: Pick<JournalFiles, "freeBytes">, clock: Clock) {
    this.#files = files;
    this.#clock = clock;
  }

  /** Free bytes at the last check. Reading a stale value starts a background refresh. */
  get freeBytes(): number {
    if (this.#clock.monotonicMs() - this.#checkedAtMs >= checkEveryMs) {
      // Keep the last value on failure. Journal writes will report the disk error.
      this.check().catch(() => undefined);
    }
    return this.#freeBytes;
  }

  async check(): Promise<void> {
    this.#checkedAtMs = this.#clock.monotonicMs();
    this.#freeBytes = await this.#files.freeBytes();
  }
}
