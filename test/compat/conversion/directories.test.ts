/** Converts the directories of the samples, with all that can be wrong or go wrong. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { once } from "node:events";
import fs from "node:fs";
import { cp, mkdir, readdir, readFile, rm, stat } from "node:fs/promises";
import { syncBuiltinESMExports } from "node:module";
import { createServer } from "node:net";
import { basename, join } from "node:path";
import { mock } from "node:test";
import { Level } from "level";
import { readJournalFiles } from "../../../src/journal/files.ts";
import { readOpening } from "../../../src/journal/opening.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { indexBackup } from "../../../src/master/backup/indexed.ts";
import { BackupReader, openBackup } from "../../../src/master/backup/read.ts";
import { writeBackup } from "../../../src/master/backup/write.ts";
import { encodeChunk } from "../../../src/master/metastore/snapshot/chunk-codec.ts";
import { convertMasters } from "../../../src/master/convert-directory.ts";
import { checkOffline } from "../../../src/master/fsck/offline.ts";
import { StateHash } from "../../../src/master/metastore/state-hash.ts";
import { everything } from "../../../src/master/metastore/types.ts";
import { storedPositionOf } from "../../../src/master/metastore/stored-format.ts";
import { convertTiers } from "../../../src/worker/tiers/convert-directory.ts";
import { weirIn } from "../../integration/support/weir-command.ts";
import { contentsOf } from "../contents.ts";
import type { Home } from "./home.ts";
import { oldFormats, withSample } from "./samples.ts";

const convert = (dataDirs: readonly string[]) =>
  convertMasters(dataDirs, { segmentBytes: 2 ** 20, onStart: () => undefined });
const convertTier = (path: string) => convertTiers([path], 10_000, silentLogger);

/** Returns all that a master's directory holds, whatever its format. */
async function stateOf(dataDir: string) {
  const { state } = await readOpening(readJournalFiles(join(dataDir, "journal")), 15);
  return { position: await storedPositionOf(dataDir, 15), journal: state };
}

/** Gives a master its state from the earlier stop, as if it had not applied the entries since. */
async function unapply(home: Home, dataDir: string): Promise<void> {
  await rm(join(dataDir, "state"), { recursive: true });
  const earlier = home.at("earlier", basename(dataDir), "state");
  await cp(earlier, join(dataDir, "state"), { recursive: true });
}

/** Runs `change`, and returns a copy of `directory` from before each of its changes of a name. */
async function copiesDuring(directory: string, change: () => Promise<void>): Promise<string[]> {
  const copies: string[] = [];
  const copy = () => {
    copies.push(`${directory}.${copies.length}`);
    execFileSync("cp", ["-a", "--sparse=always", directory, copies.at(-1)!]);
  };
  const calls = [
    ...["rename", "rm", "mkdir", "writeFile"].map((name) => [fs.promises, name] as const),
    [fs, "renameSync"] as const,
  ];
  for (const [module, name] of calls) {
    const original = module[name as never] as (...args: unknown[]) => unknown;
    mock.method(
      module,
      name as never,
      ((...args: unknown[]) => {
        if (String(args[0]).startsWith(directory)) copy();
        return original(...args);
      }) as never,
    );
  }
  syncBuiltinESMExports();
  await change().finally(() => {
    mock.restoreAll();
    syncBuiltinESMExports();
  });
  return copies;
}

for (const format of oldFormats) {
  describe(`the directories of format ${format}`, function () {
    this.timeout(120_000);

    it("give every master the most advanced state, and keep its identity", () =>
      withSample(format, async (home) => {
        const [unapplied, behind, advanced] = home.masters as [string, string, string];
        await unapply(home, unapplied);
        await rm(behind, { recursive: true });
        await cp(home.at("earlier/master-2"), behind, { recursive: true });
        const before = await Promise.all(home.masters.map(stateOf));
        await convert(home.masters);
        const { position } = await stateOf(advanced);
        assert.equal(position.index, before[2]!.position.index);
        assert.equal(position.format, 17);
        for (const [i, dataDir] of home.masters.entries()) {
          const now = await stateOf(dataDir);
          assert.deepEqual(now.position, position);
          assert.equal(now.journal.nodeId, before[i]!.journal.nodeId);
          assert.equal(now.journal.baseIndex, position.index);
          assert.ok(now.journal.hardState.term >= position.term);
          assert.equal((await readdir(join(dataDir, "state"))).length, 2, "an old database stays");
          const { findings } = await checkOffline(dataDir, { limit: 9, onProgress: () => {} });
          assert.deepEqual(findings, []);
        }
      }));

    it("stay unchanged while entries are unapplied, and the error says what to do", () =>
      withSample(format, async (home) => {
        for (const each of home.masters) await unapply(home, each);
        const before = await contentsOf(home.path);
        const message = /\d+ log entries .* start the old build once, and stop it cleanly/;
        await assert.rejects(convert(home.masters), { code: "NotSupported", message });
        const start = await weirIn({ cwd: home.path }, ["start", "--no-fuse", "--ports", "auto"]);
        assert.match(start.stderr, message);
        assert.deepEqual(await contentsOf(home.path), before);
      }));

    it("can be verified, listed and checked as a backup, and stay as they are", () =>
      withSample(format, async (home) => {
        const before = await contentsOf(home.path);
        const weir = async (line: string) => {
          const { status, stdout, stderr } = await weirIn({ cwd: home.path }, line.split(" "));
          assert.equal(status, 0, stdout + stderr);
          return stdout;
        };
        assert.match(await weir("backup verify old.weirbackup"), RegExp(`version ${format}\\n`));
        assert.match(await weir("backup ls ."), RegExp(` ${format} .* complete\\n`));
        await weir("fsck old.weirbackup");
        assert.deepEqual(await contentsOf(home.path), before);
      }));

    // Masters convert on their own, perhaps with different releases, and must reach equal states.
    it("convert to the same bytes in every release", () =>
      withSample(format, async (home) => {
        await using backup = await indexBackup(home.at("old.weirbackup"));
        const hash = new StateHash();
        for await (const page of backup.rows(everything))
          for (const [key, value] of page) hash.add(key, value);
        assert.equal(hash.digest(), { 15: "1647c50d1add355a", 16: "26721da34e6c673c" }[format]);
      }));
  });
}

describe("a conversion", function () {
  this.timeout(120_000);

  it("that is killed at any step leaves a master's old data, or is finished by the next", () =>
    withSample(15, async ({ masters: [dataDir] }) => {
      const old = await stateOf(dataDir!);
      const copies = await copiesDuring(dataDir!, () => convert([dataDir!]));
      const converted = await stateOf(dataDir!);
      const formats = new Set<number | undefined>();
      for (const copy of copies) {
        const { format } = await storedPositionOf(copy, 15);
        formats.add(format);
        if (format === 15) assert.deepEqual(await stateOf(copy), old, copy);
        await convert([copy]);
        assert.deepEqual(await stateOf(copy), converted, copy);
      }
      assert.deepEqual(formats, new Set([15, 17]));
    }));

  it("that is killed at any step leaves a tier's old files, or is finished by the next", () =>
    withSample(16, async (home) => {
      const tier = home.at(".weir/ssd/worker-1");
      const marksOf = (path: string) =>
        Promise.all(["format", "cluster"].map((name) => readFile(join(path, name), "utf8")));
      const old = await marksOf(tier);
      const copies = await copiesDuring(tier, () => convertTier(tier));
      assert.equal(copies.length, 3);
      for (const copy of copies) {
        const marks = await marksOf(copy);
        if (marks[0] === old[0]) assert.deepEqual(marks, old);
        await convertTier(copy);
        assert.deepEqual(await marksOf(copy), await marksOf(tier));
      }
      assert.partialDeepStrictEqual(JSON.parse((await marksOf(tier))[1]!), {
        clusterId: old[1]!.trim(),
      });
    }));

  it("loses nothing on a full disk, wherever the space ends [needs: root]", () =>
    withSample(16, async (home) => {
      const [disk, original] = [home.at("disk"), home.masters[0]!];
      const dataDir = join(disk, "master");
      await mkdir(disk);
      execFileSync("mount", ["-t", "tmpfs", "-o", "size=64m", "weir-test", disk]);
      try {
        await cp(original, dataDir, { recursive: true });
        const old = await stateOf(original);
        await convert([original]);
        const neededBytes = usedBytes(disk);
        let failures = 0;
        for (let freeBytes = 0; ; freeBytes += freeBytes < 2 ** 17 ? 2 ** 14 : 2 ** 17) {
          const size = Math.max(neededBytes + freeBytes, usedBytes(disk));
          execFileSync("mount", ["-o", `remount,size=${size}`, disk]);
          const error = await convert([dataDir]).catch((thrown: unknown) => thrown as Error);
          if (error === undefined) break;
          assert.match(error.message, /no space|disk is full/i);
          assert.deepEqual(await stateOf(dataDir), old);
          failures++;
        }
        assert.ok(failures > 2);
        assert.deepEqual(await stateOf(dataDir), await stateOf(original));
      } finally {
        execFileSync("umount", [disk]);
      }
    }));

  it("refuses a state that has lost a row, instead of giving it a new hash", () =>
    withSample(16, async ({ masters: [dataDir] }) => {
      const level = new Level(join(dataDir!, "state/state-1"));
      await level.del("user/reader");
      await level.close();
      await assert.rejects(convert([dataDir!]), { code: "Corrupt" });
      assert.equal((await storedPositionOf(dataDir!, 15)).format, 16);
    }));

  it("leaves the directories of a running old master and worker alone", () =>
    withSample(16, async (home) => {
      await using _master = new Level(join(home.masters[2]!, "state/state-1"));
      await _master.open();
      await assert.rejects(convert(home.masters), { code: "Busy" });
      for (const each of home.masters) assert.equal((await storedPositionOf(each, 15)).format, 16);

      const tier = home.at(".weir/ssd/worker-1");
      const { dev, ino } = await stat(tier);
      const digest = createHash("sha256").update(`${dev}:${ino}`).digest("hex").slice(0, 32);
      await using worker = createServer();
      await once(worker.listen(`\0weir-tier-${digest}`), "listening");
      await assert.rejects(convertTier(tier), { code: "Busy" });
      assert.equal(await readFile(join(tier, "format"), "utf8"), "16\n");
    }));

  it("opens the backup that release 0.1.0 took of a cluster of format 16", () =>
    withSample(16, async (home) => {
      // It has the mark 17 and the old rows. The SHA-256 at its end covers the mark.
      await using file = await openBackup(home.at("old.weirbackup"));
      const reader = new BackupReader("old", file);
      const path = home.at("mixed.weirbackup");
      await writeBackup(
        path,
        (async function* () {
          yield await reader.header();
          for await (const rows of reader.rows())
            yield { kind: "rows" as const, chunk: encodeChunk(rows) };
          yield reader.end!;
        })(),
      );
      assert.equal((await readFile(path))[7], 17);
      assert.deepEqual((await checkOffline(path, { limit: 9, onProgress: () => {} })).findings, []);
    }));
});

function usedBytes(disk: string): number {
  const { blocks, bfree, bsize } = fs.statfsSync(disk);
  return (blocks - bfree) * bsize;
}
