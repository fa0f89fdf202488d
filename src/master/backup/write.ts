/**
 * Writes a backup file atomically. The data goes to a `.partial` file, which is checked against the
 * header's state hash, synced and renamed. On failure the partial file is removed.
 */
import { createHash } from "node:crypto";
import { open, rename, rm } from "node:fs/promises";
import { dirname } from "node:path";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { frameHeader } from "../../lib/codec/framing.ts";
import { encode } from "../../lib/codec/schema.ts";
import { syncPath } from "../../lib/os/file-io.ts";
import {
  type BackupEnd,
  type BackupHeader,
  type BackupItem,
  backupItem,
} from "../../rpc/protocol/backup-items.ts";
import { decodeChunk } from "../metastore/snapshot/chunk-codec.ts";
import { StateHash } from "../metastore/state-hash.ts";
import { backupMagic } from "./format.ts";
import type { VerifiedBackup } from "./read.ts";

/**
 * Writes `items` to `path` with mode 0600, because a backup contains all mount credentials.
 * `onInodes` receives the approximate number of inodes in each chunk.
 * @throws WeirError `ProtocolError` unless the items are a header, rows and an end; `Corrupt` if
 *   the rows do not match the stated counts and hash; any error from `items`
 */
export async function writeBackup(
  path: string,
  items: AsyncIterable<BackupItem>,
  onInodes?: (count: number) => void,
): Promise<VerifiedBackup> {
  const partial = `${path}.partial`;
  try {
    const written = await writePartial(partial, items, onInodes);
    await rename(partial, path);
    await syncPath(dirname(path));
    return { path, ...written };
  } catch (thrown) {
    await rm(partial, { force: true });
    throw toWeirError(thrown, `Cannot write the backup "${path}"`);
  }
}

async function writePartial(
  path: string,
  items: AsyncIterable<BackupItem>,
  onInodes?: (count: number) => void,
): Promise<Omit<VerifiedBackup, "path">> {
  const file = await open(path, "w", 0o600);
  try {
    const hash = createHash("sha256");
    let bytes = 0;
    const write = async (piece: Uint8Array) => {
      hash.update(piece);
      await file.writeFile(piece);
      bytes += piece.length;
    };
    const state = new StateHash();
    const found = { chunks: 0, rows: 0, hash: "" };
    await write(backupMagic);
    let header: BackupHeader | undefined;
    let end: BackupEnd | undefined;
    for await (const item of items) {
      if ((header === undefined) !== (item.kind === "header") || end !== undefined) {
        throw outOfOrder(`item "${item.kind}" is out of order`);
      }
      if (item.kind === "header") header = item;
      if (item.kind === "rows") {
        const rows = decodeChunk(item.chunk);
        for (const [key, value] of rows) state.add(key, value);
        // Estimate the number of inodes: each usually has two rows, its own and a directory entry.
        onInodes?.(rows.filter(([key]) => /^(edge|inode)\//.test(key)).length / 2);
        found.chunks++;
        found.rows += rows.length;
      }
      if (item.kind === "end") {
        check({ ...item, hash: header!.stateHash }, { ...found, hash: state.digest() });
        // The checksum covers everything before the end frame.
        end = { ...item, sha256: hash.digest("hex") };
        const frame = frameOf(end);
        const length = Buffer.alloc(4);
        length.writeUInt32BE(frame.length);
        await file.writeFile(Buffer.concat([frame, length]));
        bytes += frame.length + length.length;
      } else {
        await write(frameOf(item));
      }
    }
    if (header === undefined || end === undefined) throw outOfOrder("the end item is missing");
    await file.sync();
    return { bytes, header, end };
  } finally {
    await file.close();
  }
}

type Checksums = Readonly<Record<"chunks" | "rows" | "hash", string | number>>;

/** Checks the written rows against the master's totals. A mismatch would make a restore fail. */
function check(stated: Checksums, found: Checksums): void {
  for (const what of ["chunks", "rows", "hash"] as const) {
    if (stated[what] === found[what]) continue;
    throw new WeirError(
      "Corrupt",
      `Cannot create the backup: the computed "${what}" is ${found[what]}, expected ${stated[what]}; ` +
        "the master's state is corrupt; back up another master (weir backup create --from NAME) " +
        "and replace this one (weir cluster replace NAME)",
    );
  }
}

function frameOf(item: BackupItem): Buffer {
  const payload = encode(backupItem, item);
  return Buffer.concat([frameHeader(payload), payload]);
}

function outOfOrder(what: string): WeirError {
  return new WeirError("ProtocolError", `Cannot receive the backup from the master: ${what}`);
}
