import assert from "node:assert/strict";
import { mkdtemp, readdir, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { formatVersion } from "../../../src/lib/codec/format-version.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { restoreBackup } from "../../../src/master/backup/restore.ts";
import { checkOffline } from "../../../src/master/fsck/offline.ts";
import { indexBackup } from "../../../src/master/backup/indexed.ts";
import { everything } from "../../../src/master/metastore/types.ts";
import { verifyBackup } from "../../../src/master/backup/read.ts";
import { writeBackup } from "../../../src/master/backup/write.ts";
import { pieces } from "../../../src/master/handlers/backup.ts";
import { encodeChunk } from "../../../src/master/metastore/snapshot/chunk-codec.ts";
import { StateHash } from "../../../src/master/metastore/state-hash.ts";
import type { KeyValue } from "../../../src/master/metastore/types.ts";
import type { BackupItem } from "../../../src/rpc/protocol/backup-items.ts";
import { encodeBody, maxMessageBytes } from "../../../src/rpc/tcp/wire.ts";
import { backupItem } from "../../../src/rpc/protocol/backup-items.ts";

const row = (key: string, bytes: number): KeyValue => [key, new Uint8Array(bytes).fill(7)];

/** Yields backup items as a master sends them, modified by `changes`. */
async function* itemsOf(
  rows: readonly KeyValue[],
  changes: { stateHash?: string; rows?: number; chunks?: number; clusterVersion?: number } = {},
): AsyncGenerator<BackupItem> {
  const hash = new StateHash();
  for (const [key, value] of rows) hash.add(key, value);
  const about = { clusterId: "c", clusterName: "weir", index: 7, term: 1, takenMs: 1 };
  const stateHash = changes.stateHash ?? hash.digest();
  const { clusterVersion = formatVersion } = changes;
  yield { kind: "header", ...about, stateHash, master: "master-1", version: "1", clusterVersion };
  let chunks = 0;
  for (const piece of pieces(rows)) {
    chunks++;
    yield { kind: "rows", chunk: encodeChunk(piece) };
  }
  const checksums = { chunks: changes.chunks ?? chunks, rows: changes.rows ?? rows.length };
  yield { kind: "end", ...checksums, inodes: 0, sha256: undefined };
}

describe("Writing a backup", () => {
  let base: string;

  beforeEach(async () => {
    base = await mkdtemp(join(tmpdir(), "weir-write-"));
  });
  afterEach(async () => {
    await rm(base, { recursive: true, force: true });
  });

  it("leaves no file if the rows do not match the header", async () => {
    const rows = [row("a", 10), row("b", 20)];
    const path = join(base, "b.weirbackup");
    for (const changes of [{ stateHash: "0123456789abcdef" }, { rows: 3 }, { chunks: 2 }]) {
      await assert.rejects(writeBackup(path, itemsOf(rows, changes)), {
        code: "Corrupt",
        message: /the computed "(hash|rows|chunks)" is .*, expected .*--from NAME/,
      });
      assert.deepEqual(await readdir(base), []);
    }
    await writeBackup(path, itemsOf(rows));
    assert.equal((await verifyBackup(path)).end.rows, 2);
  });

  it("works for a newer cluster version, but fsck and restore refuse the file", async () => {
    const backup = join(base, "newer.weirbackup");
    await writeBackup(backup, itemsOf([row("a", 10)], { clusterVersion: formatVersion + 1 }));
    assert.equal((await verifyBackup(backup)).header.clusterVersion, formatVersion + 1);
    const refusal = { code: "NotSupported", message: /cluster version \d+.*Hint: use release 1,/ };
    await assert.rejects(checkOffline(backup, { limit: 1, onProgress: () => undefined }), refusal);
    const text = "masters: [{name: master-1, rpcPort: 1, raftPort: 2}]\n";
    const config = loadConfig({ file: { path: "/weir.yaml", text } });
    const target = { dataDir: join(base, "data"), name: "master-1", config, logger: silentLogger };
    await assert.rejects(restoreBackup({ backup, ...target }), refusal);
  });

  it("keeps each item within the message limit despite large rows [slow]", async () => {
    const large = maxMessageBytes - 4096;
    const rows = [
      row("a", 10),
      row("b", large),
      row("c", 60_000),
      row("d", 3_000_000),
      row("e", 1),
    ];
    for await (const item of itemsOf(rows)) {
      assert(encodeBody(backupItem, item).length + 64 <= maxMessageBytes);
    }
    const path = join(base, "large.weirbackup");
    await writeBackup(path, itemsOf(rows));
    const sizes: [string, number][] = [];
    await using backup = await indexBackup(path);
    for await (const page of backup.rows(everything)) {
      for (const [key, value] of page) sizes.push([key, value.length]);
    }
    assert.deepEqual(
      sizes,
      rows.map(([key, value]) => [key, value.length]),
    );
  });

  it("reports a row that exceeds the message limit", () => {
    assert.throws(() => [...pieces([row("a", 1), row("big", maxMessageBytes)])], {
      code: "NotSupported",
      message: /^Cannot back up the row "big": it has \d+ bytes, expected at most \d+$/,
    });
  });
});
