/** Rewrites all golden fixtures in the current format: `npm run fixtures`. */
import { mkdir, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { rootInodeId } from "../../src/lib/ids.ts";
import { writeBackup } from "../../src/master/backup/write.ts";
import { encodeChunk } from "../../src/master/metastore/snapshot/chunk-codec.ts";
import { StateHash } from "../../src/master/metastore/state-hash.ts";
import type { BackupItem } from "../../src/rpc/protocol/backup-items.ts";
import { Machine } from "../master/state/machine-fixture.ts";
import { writeJournals } from "./golden-journals.ts";
import { fixtures, golden } from "./golden.ts";

/** A backup of a state with a persisted file, a hard link, and a file that awaits write-back. */
async function* backupItems(): AsyncGenerator<BackupItem> {
  const machine = Machine.make();
  const writer = { session: machine.openSession(), holders: [machine.worker("worker")] };
  machine.mkdir("/d");
  const { inode } = machine.write("/d/persisted", 250, writer);
  machine.done({ kind: "link", inode, parent: rootInodeId, name: "link" });
  machine.settle();
  machine.write("/d/dirty", 50, writer);

  const rows = [...machine.state.all()];
  const hash = new StateHash();
  for (const [key, value] of rows) hash.add(key, value);
  const cluster = { clusterId: "cluster", clusterName: "weir", master: "master-1", version: "1" };
  yield {
    kind: "header",
    ...cluster,
    index: machine.index,
    term: 1,
    takenMs: 1,
    stateHash: hash.digest(),
  };
  yield { kind: "rows", chunk: encodeChunk(rows) };
  const inodes = machine.state.entries("inode/").length;
  yield { kind: "end", chunks: 1, rows: rows.length, inodes, sha256: undefined };
}

const encoded = Object.fromEntries(
  golden.map(({ name, write }) => [name, Buffer.from(write()).toString("hex")]),
);
await rm(fixtures, { recursive: true, force: true });
await mkdir(fixtures);
await writeFile(join(fixtures, "encoded.json"), `${JSON.stringify(encoded, null, 2)}\n`);
await writeBackup(join(fixtures, "small.weirbackup"), backupItems());
await writeJournals(join(fixtures, "journal"));
