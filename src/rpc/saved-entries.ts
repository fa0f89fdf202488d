/** Recreates the saved files of an attempt in a local directory, for a job or for its owner. */
import { createWriteStream } from "node:fs";
import { chmod, mkdir, symlink, utimes } from "node:fs/promises";
import { posix } from "node:path";
import { pipeline } from "node:stream/promises";
import { crc32 } from "node:zlib";
import pMap from "p-map";
import { WeirError } from "../lib/errors.ts";
import { staysInside } from "./protocol/lineage/job-outputs.ts";
import type { SavedEntry } from "./protocol/lineage/saved-files.ts";

const concurrency = 8;

/** Passes on a file's content. @throws WeirError `Corrupt` at its end, unless it is the saved one */
export async function* verified(
  entry: SavedEntry,
  content: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  let [checksum, size] = [0, 0];
  for await (const chunk of content) {
    [checksum, size] = [crc32(chunk, checksum), size + chunk.length];
    yield chunk;
  }
  if (checksum === entry.crc32 && size === entry.size) return;
  throw new WeirError("Corrupt", `Cannot read "${entry.path}": it does not match its checksum`);
}

/**
 * Creates the entries below `directory`, in which no other user may write meanwhile. Never replaces
 * a file. Nothing is still being written when it rejects.
 * @throws the errors of `read` and of the file system
 */
export async function writeEntries<Entry extends SavedEntry>(
  directory: string,
  entries: readonly Entry[],
  read: (entry: Entry) => AsyncIterable<Uint8Array>,
): Promise<void> {
  const hostPath = (path: string) =>
    Buffer.concat([Buffer.from(directory), Buffer.from(posix.resolve("/", path), "latin1")]);
  const parents = entries.map(({ path, kind }) =>
    kind === "directory" ? path : posix.dirname(path),
  );
  for (const path of new Set(["", ...parents])) await mkdir(hostPath(path), { recursive: true });
  const errors: unknown[] = [];
  const write = async (entry: Entry) => {
    if (entry.kind !== "file" || errors.length > 0) return;
    const path = hostPath(entry.path);
    await pipeline(read(entry), createWriteStream(path, { flags: "wx", mode: 0o600 }));
    await chmod(path, entry.mode & 0o755);
    // Programs find their newest checkpoint by its time.
    await utimes(path, entry.mtimeMs / 1000, entry.mtimeMs / 1000);
  };
  await pMap(entries, (each) => write(each).catch((error: unknown) => errors.push(error)), {
    concurrency,
  });
  if (errors.length > 0) throw errors[0];
  // Links come last, so that nothing is written through one.
  for (const { path, target } of entries) {
    if (target !== undefined && staysInside(path, target))
      await symlink(Buffer.from(target, "latin1"), hostPath(path));
  }
}
