/**
 * The sink of a write on a data thread. It collects chunks in one half of a shared buffer, while the
 * main thread appends the other half to the real sink (see threaded-write.ts).
 *
 * Invariants
 * 1. Only the main thread accesses the file, so a thread that dies cannot damage it.
 * 2. A flush, or a close that keeps the data, first waits for all appends and throws their error.
 */
import { BlockChecksums } from "../../blocks/block-checksums.ts";
import { copyBytes } from "../../lib/memory/buffer-pool.ts";
import type { BlockFileSink } from "../../blocks/types.ts";
import { partOf, unitBytes } from "../../lib/codec/chunk-checksums.ts";
import type { Channel } from "../../lib/threads/channel.ts";
import type { MainFunctions, WriteTransfer } from "./functions.ts";

/** `report` publishes the thread's counters, and returns its busy time since the previous call. */
export async function openBatchingSink(
  main: Channel<MainFunctions>,
  { id, buffer, header }: WriteTransfer,
  report: () => number,
): Promise<BlockFileSink> {
  const token = await main.call("open", id);
  const halfBytes = buffer.length / 2;
  let length = header.resumeAt;
  /** A batch ends between checksum units, so `checksums` starts with the part of one before it. */
  const batchAt = (from: number) => {
    const checksums = new BlockChecksums({ length: length % unitBytes, crcs: new Uint32Array() });
    return { from, to: from, position: length, checksums };
  };
  let batch = batchAt(0);
  let appended = Promise.resolve();

  /** Where the main thread's view of this stream ends. */
  let submittedLength = length;

  const submit = async (): Promise<void> => {
    await appended;
    if (length === submittedLength) return;
    submittedLength = length;
    const { checksums, ...range } = batch;
    const crcs = [...checksums.info().crcs];
    appended = main.call("append", id, { ...range, crcs, busyMs: report() });
    appended.catch(() => undefined);
    batch = batchAt(halfBytes - range.from);
  };
  const drain = () => submit().then(() => appended);

  return {
    get length() {
      return length;
    },
    ...(token && { downstreamToken: () => token }),
    append: async (chunk) => {
      for (let at = 0; at < chunk.length;) {
        const part = partOf(chunk, at, at + halfBytes - batch.checksums.length);
        copyBytes(part, buffer, batch.to);
        batch.checksums.add(part);
        batch.to += part.length;
        length += part.length;
        at += part.length;
        if (batch.checksums.length === halfBytes) await submit();
      }
    },
    // Other streams may be waiting for the bytes so far. The skip itself goes with the next batch.
    skip: async (bytes) => {
      if (batch.to > batch.from) await submit();
      length += bytes;
      batch = batchAt(batch.from);
    },
    preferDisk: () => appended.then(() => main.call("preferDisk", id)),
    flush: ({ sync, toDisk }) => drain().then(() => main.call("flush", id, { sync, toDisk })),
    close: async ({ keep }) => {
      await (keep ? drain() : appended.catch(() => undefined));
      await main.call("close", id, { keep });
    },
    abort: async () => main.notify("abort", id),
  };
}
