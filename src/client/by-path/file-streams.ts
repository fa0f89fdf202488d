/** Reads and writes whole files as streams of bytes. */
import { WeirError, withOutcomeUnknown } from "../../lib/errors.ts";
import { isMemoryOnly } from "../../rpc/protocol/durability.ts";
import { needsEmptying } from "../write/draft.ts";
import type { FileHandle } from "../file-system.ts";

const chunkBytes = 1024 * 1024;

/** Yields a byte range in chunks of up to 1 MiB, then closes the handle. */
export async function* bytesOf(
  handle: FileHandle,
  range: { readonly offset?: number; readonly length?: number },
): AsyncGenerator<Uint8Array> {
  try {
    let offset = range.offset ?? 0;
    const end = offset + (range.length ?? Number.MAX_SAFE_INTEGER - offset);
    handle.expect?.({ offset, length: end - offset });
    while (offset < end) {
      const chunk = await handle.read(offset, Math.min(chunkBytes, end - offset));
      if (chunk.length === 0) return;
      offset += chunk.length;
      yield chunk;
    }
  } finally {
    await handle.close();
  }
}

/** Commits the handle's writes, releases the write lease and gives the guarantees of fsync. */
export async function flushDurably(handle: FileHandle): Promise<void> {
  await handle.flush();
  if (!isMemoryOnly(handle.status)) await handle.sync();
}

/**
 * Writes `source` to the file and closes the handle, even on failure. Errors are marked "outcome
 * unknown", because the file has already been created or truncated. If an overwrite fails, the file
 * reverts to its content in the UFS.
 */
export async function writeAndClose(
  handle: FileHandle,
  source: AsyncIterable<Uint8Array> | Iterable<Uint8Array> | Uint8Array,
  options: { readonly append: boolean; readonly durable?: boolean | undefined },
): Promise<void> {
  try {
    if (!options.append && needsEmptying(handle.status)) await handle.truncate(0);
    let offset = 0;
    for await (const chunk of source instanceof Uint8Array ? [source] : source) {
      await handle.write(offset, chunk);
      offset += chunk.length;
    }
    if (options.durable === true) await flushDurably(handle);
    await handle.close();
  } catch (error) {
    await handle.abandon({ discard: true }).catch(() => undefined);
    throw error instanceof WeirError ? withOutcomeUnknown(error) : error;
  }
}
