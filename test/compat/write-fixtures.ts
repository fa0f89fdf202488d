/** Writes the golden fixtures of the current format, unless it is released: `npm run fixtures`. */
import { execFileSync } from "node:child_process";
import { mkdir, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { formatVersion } from "../../src/lib/codec/format-version.ts";
import { sealText } from "../../src/lib/encrypted-text.ts";
import { rootInodeId } from "../../src/lib/ids.ts";
import { writeBackup } from "../../src/master/backup/write.ts";
import { encodeChunk } from "../../src/master/metastore/snapshot/chunk-codec.ts";
import { StateHash } from "../../src/master/metastore/state-hash.ts";
import type { BackupItem } from "../../src/rpc/protocol/backup-items.ts";
import { Machine } from "../master/state/machine-fixture.ts";
import { writeJournals } from "./golden-journals.ts";
import { derivedValues, secret } from "./derived-values.ts";
import { externalRecords } from "./external-records.ts";
import { writeDirectories } from "./golden-directories.ts";
import { golden } from "./golden.ts";
import { firstReleaseOf, fixturesOf, newFormatHint } from "./releases.ts";
import { schemaLayouts } from "./schema-layouts.ts";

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
    clusterVersion: formatVersion,
    stateHash: hash.digest(),
  };
  yield { kind: "rows", chunk: encodeChunk(rows) };
  const inodes = machine.state.entries("inode/").length;
  yield { kind: "end", chunks: 1, rows: rows.length, inodes, sha256: undefined };
}

const encoded = Object.fromEntries(
  golden.map(({ name, write }) => [name, Buffer.from(write()).toString("hex")]),
);
const release = firstReleaseOf(formatVersion);
if (release !== undefined) {
  process.stderr.write(
    `Cannot rewrite the fixtures of format ${formatVersion}: Weir ${release} was released with them. ` +
      `${newFormatHint}\n`,
  );
  process.exit(1);
}

const fixtures = fixturesOf(formatVersion);
const writeJson = (name: string, value: unknown) =>
  writeFile(join(fixtures, name), `${JSON.stringify(value, null, 2)}\n`);
await rm(fixtures, { recursive: true, force: true });
await mkdir(fixtures, { recursive: true });
await writeJson("encoded.json", encoded);
await writeJson("layouts.json", await schemaLayouts());
await writeJson("derived.json", await derivedValues());
await writeJson("external.json", await externalRecords());
await writeFile(join(fixtures, "sealed.txt"), sealText(secret, "password", "mount"));
await writeBackup(join(fixtures, "small.weirbackup"), backupItems());
await writeJournals(join(fixtures, "journal"));
await writeDirectories(fixtures);

const mocha = ["--require", "./test/compat/log-recorder.ts", "--reporter", "dot", "--recursive"];
const untagged = ["--grep", "\\[(slow|needs)", "--invert"];
execFileSync("node_modules/.bin/mocha", [...mocha, ...untagged, "test/master/state"], {
  env: { ...process.env, WEIR_PROPERTY_SEED: "1", WEIR_RECORDED_LOGS: join(fixtures, "logs.br") },
  encoding: "utf8",
});
