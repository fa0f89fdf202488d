/** Saves a worker's dirty data that the masters do not know as local files. */
import { constants } from "node:fs";
import { type FileHandle, mkdir, open } from "node:fs/promises";
import { join } from "node:path";
import { blockFileName } from "../../blocks/types.ts";
import { toWeirError } from "../../lib/errors.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { RpcClient } from "../../rpc/tcp/client.ts";

const writeFlags = constants.O_WRONLY | constants.O_CREAT | constants.O_NOFOLLOW;

/**
 * Writes each unclaimed block file to `directory` as `INODE.WRITE`, and syncs it. Only the caller may
 * read the files, because their owners and modes are unknown. Replicas have equal names and bytes, so
 * several workers can be exported to one directory.
 * @throws WeirError `Corrupt` for a damaged block; errors of the connection and the local disk
 */
export async function exportUnclaimed(
  worker: RpcClient,
  directory: string,
  signal: AbortSignal,
): Promise<{ blockFiles: number; bytes: number }> {
  const saved = { blockFiles: 0, bytes: 0 };
  let current: { readonly name: string; readonly file: FileHandle } | undefined;
  try {
    await mkdir(directory, { recursive: true, mode: 0o700 });
    const items = worker.stream(workerApi.readUnclaimed, {}, { signal });
    for await (const { blockFile, offset, bytes } of items) {
      const name = blockFileName(blockFile);
      if (name !== current?.name) {
        await current?.file.sync();
        await current?.file.close();
        // Do not truncate: another worker's replica may have been longer.
        current = { name, file: await open(join(directory, name), writeFlags, 0o600) };
        saved.blockFiles++;
      }
      for (let done = 0; done < bytes.length;) {
        done += (await current.file.write(bytes, done, bytes.length - done, offset + done))
          .bytesWritten;
      }
      saved.bytes += bytes.length;
    }
    await current?.file.sync();
    return saved;
  } catch (error) {
    throw toWeirError(error, `Cannot write to "${directory}"`);
  } finally {
    await current?.file.close();
  }
}
