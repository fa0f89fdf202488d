/** State of a format that this build cannot read is refused, and stays as it is, byte for byte. */
import assert from "node:assert/strict";
import { cp, mkdir, open, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { hostname } from "node:os";
import { join } from "node:path";
import { Level } from "level";
import {
  localConfig,
  localConfigText,
  sizesFor,
  workerTiers,
} from "../../src/cli/start/local-config.ts";
import { defaultClusterPorts } from "../../src/cli/start/ports.ts";
import { requireSpace } from "../../src/cli/start/preflight.ts";
import { readSettings } from "../../src/cli/start/settings.ts";
import { decodeSegmentHeader, encodeSegmentHeader } from "../../src/journal/format.ts";
import { segmentsAmong } from "../../src/journal/recovery.ts";
import { systemClock } from "../../src/lib/clock.ts";
import { firstConvertedFormat, formatVersion } from "../../src/lib/codec/format-version.ts";
import { loadConfig } from "../../src/lib/config/config.ts";
import { layoutOf } from "../../src/lib/config/local-layout.ts";
import { stateDirOf } from "../../src/lib/config/worker-state-dir.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { backupMagic } from "../../src/master/backup/format.ts";
import { restoreBackup } from "../../src/master/backup/restore.ts";
import { convertMasters } from "../../src/master/convert-directory.ts";
import { openMetastore } from "../../src/master/metastore/level-store.ts";
import { rowWithChecksum } from "../../src/master/metastore/row-checksum.ts";
import { hashRow } from "../../src/master/metastore/state-hash.ts";
import { startMaster } from "../../src/master/server.ts";
import { startWorker } from "../../src/worker/server.ts";
import { weirIn } from "../integration/support/weir-command.ts";
import { withTempDir } from "../support/temp-dir.ts";
import { contentsOf } from "./contents.ts";
import { fixturesOf } from "./releases.ts";

const fixtures = fixturesOf(formatVersion);
const goldenBackup = join(fixtures, "small.weirbackup");
const configWith = (flags: object) =>
  loadConfig({ flags: { "security.insecure": true, ...flags } });

/** Writes a master's data directory as a crash leaves it, with the mark of another format. */
async function writeMaster(dataDir: string, version: number): Promise<void> {
  const journal = join(dataDir, "journal");
  await cp(join(fixtures, "journal/torn"), journal, { recursive: true });
  for (const name of segmentsAmong(await readdir(journal))) {
    const header = decodeSegmentHeader((await readFile(join(journal, name))).subarray(0, 512));
    assert.ok(typeof header !== "string");
    const file = await open(join(journal, name), "r+");
    await file.write(encodeSegmentHeader({ ...header, version })).finally(() => file.close());
  }
  await writeFile(join(journal, "next.tmp"), "unfinished");
  await writeFile(join(journal, "lock"), "0 stale 0");

  const state = join(dataDir, "state");
  await cp(join(fixtures, "metastore"), state, { recursive: true });
  const name = (await readFile(join(state, "CURRENT"), "utf8")).trim();
  const level = new Level<string, Uint8Array>(join(state, name), { valueEncoding: "view" });
  const key = "meta/applied";
  const value = (await level.get(key)).subarray(0, -4);
  value[0] = version;
  const hash = { low: 0, high: 0 };
  hashRow(key, value, hash);
  await level.put(key, rowWithChecksum(value, hash));
  await level.close();
}

async function writeTier(directory: string, version: number): Promise<void> {
  await cp(join(fixtures, "tier"), directory, { recursive: true });
  await writeFile(join(directory, "format"), `${version}\n`);
}

for (const version of [firstConvertedFormat - 1, formatVersion + 1]) {
  describe(`format version ${version}`, function () {
    this.timeout(30_000);
    const message = new RegExp(`has format version ${version}, .* reads only .*${formatVersion}`);

    /** Checks that each attempt, a function or a `weir` command, is refused and changes nothing. */
    async function assertRefused(
      base: string,
      ...attempts: readonly (string | (() => Promise<unknown>))[]
    ): Promise<void> {
      const before = await contentsOf(base);
      for (const attempt of attempts) {
        if (typeof attempt === "string") {
          const { stdout, stderr } = await weirIn({ cwd: base }, attempt.split(" "));
          assert.match(stdout + stderr, message, attempt);
        } else await assert.rejects(attempt(), { code: "NotSupported", message });
        assert.deepEqual(await contentsOf(base), before, String(attempt));
      }
    }

    const restore = (backup: string, dataDir: string) => () =>
      restoreBackup({ backup, dataDir, name: "master-1", config: configWith({}), logger });
    const master = (dataDir: string) => () =>
      startMaster(configWith({ "master.dataDir": dataDir }), "master-1", logger, undefined);

    it("is refused in a backup", () =>
      withTempDir(async (base) => {
        const bytes = await readFile(goldenBackup);
        bytes[backupMagic.length - 1] = version;
        const backup = join(base, "other.weirbackup");
        await writeFile(backup, bytes);
        const commands = [`backup verify ${backup}`, `fsck ${backup}`];
        await assertRefused(base, restore(backup, join(base, "data")), ...commands);
        assert.match((await weirIn({}, ["backup", "ls", base])).stdout, / other format\n/);
      }));

    it("is refused in a journal, and in a metastore with or without one", () =>
      withTempDir(async (base) => {
        const data = join(base, "data");
        await writeMaster(data, version);
        const skip = `journal skip ${data} --index 1 --term 1 --backup ${base}/copy`;
        const convert = () => convertMasters([data], { segmentBytes: 4096, onStart: () => {} });
        await assertRefused(
          base,
          convert,
          master(data),
          `fsck ${data}`,
          `journal verify ${data}`,
          skip,
        );
        await rm(join(data, "journal"), { recursive: true });
        await mkdir(join(data, "journal"));
        await assertRefused(base, convert, master(data), restore(goldenBackup, data));
        const opening = openMetastore({
          directory: join(data, "state"),
          clock: systemClock,
          logger,
        });
        await assert.rejects(opening, { code: "NotSupported", message });
      }));

    for (const name of ["disk", "saved memory"]) {
      it(`is refused in a worker's ${name} tier, before an empty tier is marked`, () =>
        withTempDir(async (base) => {
          const tier = (medium: string) => ({
            medium,
            directories: [join(base, medium)],
            quotaBytes: 2 ** 28,
          });
          const tiers = name === "disk" ? [tier("MEM"), tier("SSD")] : [tier("MEM")];
          const config = configWith({ worker: { tiers, dataDir: join(base, "data") } });
          await writeTier(
            name === "disk" ? join(base, "SSD") : stateDirOf(config.worker, hostname()),
            version,
          );
          await assertRefused(base, () => startWorker(config, logger));
        }));
    }

    it("is refused by weir start, in the data of a master or a worker", () =>
      withTempDir(async (base) => {
        const layout = layoutOf(base);
        await mkdir(layout.state);
        const sizes = sizesFor(requireSpace(layout, 0), undefined);
        const text = localConfigText(layout, defaultClusterPorts, sizes, readSettings(layout));
        await writeFile(layout.config, text);
        await writeFile(join(layout.state, "last-stop"), "on disk");
        await writeMaster(join(layout.state, "master-2"), version);
        const start = "start --no-fuse --ports auto";
        await assertRefused(base, start);
        await rm(join(layout.state, "master-2"), { recursive: true });
        const disk = workerTiers(localConfig(layout, text), "worker-2").at(-1)!.directories[0]!;
        await writeTier(disk, version);
        await assertRefused(base, start);
      }));
  });
}
