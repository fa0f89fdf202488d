/**
 * RPC handler that streams a consistent snapshot of all metadata. Any master can serve it from its
 * applied state without pausing other work.
 */
import type { BackupItem } from "../../rpc/protocol/backup-items.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { maxMessageBytes } from "../../rpc/tcp/wire.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { isInodeKey } from "../state/core/keys.ts";
import { clusterOf } from "../state/core/queries.ts";
import { encodeChunk } from "../metastore/snapshot/chunk-codec.ts";
import type { KeyValue } from "../metastore/types.ts";
import type { MasterParts, MasterServer } from "./context.ts";
import { requireSuperuser } from "../auth/read-permissions.ts";
import { WeirError } from "../../lib/errors.ts";
import { treeBarrier } from "./lease-barrier.ts";
import { rootInodeId } from "../../lib/ids.ts";

/**
 * Target size of one message in the backup stream. It is small enough that all unacknowledged
 * messages fit in the connection's buffer.
 */
const itemBytes = 64 * 1024;
/** Maximum size of a batch of rows. Only a batch with a single large row may exceed it. */
const maxPieceBytes = 2 * itemBytes;
/** The largest row that fits in one RPC message, leaving space for the message's other fields. */
const longestRowBytes = maxMessageBytes - 1024;

export function serveBackup(server: MasterServer, parts: MasterParts): void {
  server.handleStream(masterApi.backup, ({ caller }, { signal }) => {
    requireSuperuser(caller, "Cannot back up");
    return backupOf(parts, signal);
  });
}

async function* backupOf(
  parts: MasterParts,
  signal: AbortSignal,
): AsyncGenerator<BackupItem, void, undefined> {
  const { metastore, clock, name, version } = parts;
  // Ask clients to commit their deferred changes, so that the backup includes them. Ignore
  // failures, because a backup must also work without a quorum or with a full disk.
  if (parts.leading() !== undefined)
    await treeBarrier(parts, rootInodeId, signal).catch(() => undefined);
  const snapshot = await metastore.snapshot();
  try {
    const cluster = clusterOf(metastore);
    if (cluster === undefined) {
      throw new WeirError("Unavailable", `Cannot back up from "${name}": it has no state yet`);
    }
    const { index, term, hash: stateHash } = snapshot;
    const { clusterId, clusterName, version: clusterVersion } = cluster;
    const takenMs = Math.floor(clock.wallMs());
    const about = { index, term, stateHash, takenMs, master: name, version };
    yield { kind: "header", clusterId, clusterName, ...about, clusterVersion };
    let chunks = 0;
    let rows = 0;
    let inodes = 0;
    for await (const page of snapshot.rows()) {
      for (const piece of pieces(page)) {
        for (const [key] of piece) if (isInodeKey(key)) inodes++;
        rows += piece.length;
        chunks++;
        yield { kind: "rows", chunk: encodeChunk(piece) };
      }
    }
    yield { kind: "end", chunks, rows, inodes, sha256: undefined };
  } finally {
    await snapshot.close();
  }
}

/**
 * Splits rows into batches of about `itemBytes`. An oversized row gets its own batch.
 * @throws WeirError `NotSupported` if a row fits no message; the state machine rejects commands
 *   that would create such a row
 */
export function* pieces(rows: readonly KeyValue[]): Generator<readonly KeyValue[]> {
  let piece: KeyValue[] = [];
  let size = 0;
  for (const row of rows) {
    const rowBytes = row[0].length + row[1].length;
    if (rowBytes > longestRowBytes) {
      throw new WeirError(
        "NotSupported",
        `Cannot back up the row ${quoted(row[0])}: it has ${rowBytes} bytes, expected at most ${longestRowBytes}`,
      );
    }
    if (piece.length > 0 && size + rowBytes > maxPieceBytes) {
      yield piece;
      piece = [];
      size = 0;
    }
    piece.push(row);
    size += rowBytes;
    if (size < itemBytes) continue;
    yield piece;
    piece = [];
    size = 0;
  }
  if (piece.length > 0) yield piece;
}
