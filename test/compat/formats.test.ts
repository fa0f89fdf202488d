/** Tests that formats do not change by accident. */
import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { cp } from "node:fs/promises";
import { join } from "node:path";
import { readJournalFiles } from "../../src/journal/files.ts";
import { verifyJournal } from "../../src/journal/inspect.ts";
import { systemClock } from "../../src/lib/clock.ts";
import { openText } from "../../src/lib/encrypted-text.ts";
import { WeirError } from "../../src/lib/errors.ts";
import { formatVersion } from "../../src/lib/codec/format-version.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { resolvePath } from "../../src/master/state/namespace/path-walk.ts";
import { openMetastore } from "../../src/master/metastore/level-store.ts";
import { workerUuid } from "../../src/worker/identity.ts";
import { withTempDir } from "../support/temp-dir.ts";
import { collect } from "../worker/tools.ts";
import { derivedValues, secret } from "./derived-values.ts";
import { externalRecords } from "./external-records.ts";
import { blockFiles, openTier, restore } from "./golden-directories.ts";
import { golden } from "./golden.ts";
import { firstReleaseOf, fixturesOf, releases, supportedVersions } from "./releases.ts";
import { schemaLayouts } from "./schema-layouts.ts";

const fixtures = fixturesOf(formatVersion);

/** Drops undefined fields and normalizes buffer types. */
function plain(value: unknown): unknown {
  if (value instanceof Uint8Array) return `bytes ${Buffer.from(value).toString("hex")}`;
  if (value instanceof WeirError) return [value.code, value.message, value.outcome];
  if (Array.isArray(value)) return value.map(plain);
  if (typeof value !== "object" || value === null) return value;
  const fields = Object.entries(value).filter(([, field]) => field !== undefined);
  return Object.fromEntries(fields.map(([key, field]) => [key, plain(field)]));
}

function frozen(name: string, directory = fixtures): Record<string, string> {
  return JSON.parse(readFileSync(join(directory, name), "utf8")) as Record<string, string>;
}

/** Returns a fixture, and those of its kind that later releases have added to the format. */
function allFrozen(kind: string, version: number): Record<string, string>[] {
  const directory = fixturesOf(version);
  const later = readdirSync(directory).filter((name) => name.startsWith(`${kind}-`));
  return [`${kind}.json`, ...later].map((file) => {
    const all = Object.entries(frozen(file, directory));
    return Object.fromEntries(all.filter(([name]) => !isExempt(name, version)));
  });
}

/** Allows additional entries, such as a new RPC method. */
function assertUnchanged(actual: Record<string, string>, expected: Record<string, string>): void {
  const known = Object.entries(actual).filter(([name]) => name in expected);
  assert.deepEqual(Object.fromEntries(known), expected);
}

/**
 * Format 18 replaced the messages that move data between clients and workers, which therefore
 * restart together (docs/operations/upgrades.md). Its release freezes them again. The methods that
 * the CLI calls on a worker have not changed, nor has `syncBlockFiles`, which an fsync needs meanwhile.
 */
function isExempt(name: string, version: number): boolean {
  const isData =
    /^(worker|thread)Subject$|^blocks\.|^rpc\.workerApi\.(?!process|audit|setLog|status|sync|\w+Unclaimed)/;
  return isData.test(name) && (version < 18 || firstReleaseOf(version) === undefined);
}

async function assertGoldenState(directory: string): Promise<void> {
  const metastore = await openMetastore({ directory, clock: systemClock, logger });
  const link = resolvePath(metastore, "/link", { caller: "superuser" });
  await metastore.close();
  assert.ok(link.found);
  const { size, nlink, writeback } = link.inode;
  assert.deepEqual([size, nlink, writeback.kind], [250, 2, "persisted"]);
}

describe("the current format (see docs/internals/versions.md before changing it)", () => {
  const encoded = frozen("encoded.json");

  for (const { name, value, write, read } of golden) {
    it(`keeps the encoding of the ${name}`, () => {
      assert.equal(Buffer.from(write()).toString("hex"), encoded[name]);
      assert.deepEqual(plain(read(Buffer.from(encoded[name]!, "hex"))), plain(value));
    });
  }

  it("keeps the records that it leaves in a UFS, on hosts and with clients", async () => {
    assert.deepEqual(plain(await externalRecords()), frozen("external.json"));
  }).timeout(60_000);
});

for (const version of supportedVersions) {
  describe(`format ${version}, apart from marked additions`, () => {
    it("keeps the layout of every record and RPC method", async function () {
      this.timeout(120_000);
      for (const layouts of allFrozen("layouts", version)) {
        assertUnchanged(await schemaLayouts((name) => name in layouts, version), layouts);
      }
    });

    it("keeps metastore keys, reserved names, hashes and signatures", async () => {
      const actual = await derivedValues();
      for (const derived of allFrozen("derived", version)) assertUnchanged(actual, derived);
    });
  });
}

for (const version of new Set([...Object.values(releases), formatVersion])) {
  describe(`data stored in format ${version}`, () => {
    const stored = fixturesOf(version);

    // A restore applies commands, so it needs a build that supports the backup's cluster version.
    if (supportedVersions.includes(version)) {
      it("is readable in a backup [slow]", () =>
        withTempDir(async (base) => {
          await assertGoldenState(await restore(join(stored, "small.weirbackup"), base));
        }));
    }

    it("is readable in a metastore", () =>
      withTempDir(async (base) => {
        await cp(join(stored, "metastore"), base, { recursive: true });
        await assertGoldenState(base);
      }));

    it("is readable in a journal", async () => {
      const { state } = await verifyJournal(readJournalFiles(join(stored, "journal/segments")));
      assert.equal(state.entries.at(-1)?.index, 25);
    });

    it("is readable, and still dirty, in a tier", () =>
      withTempDir(async (base) => {
        await cp(join(stored, "tier"), base, { recursive: true });
        const uuid = readFileSync(join(base, "uuid"), "utf8").trim();
        const { blockStore } = await openTier(base);
        try {
          assert.equal(await workerUuid(blockStore.tiers, "host"), uuid);
          for (const { id, content } of Object.values(blockFiles)) {
            const range = { offset: 0, length: content.length };
            assert.deepEqual(await collect(blockStore.read(id, 0, range)), content);
            assert.equal(blockStore.peek(id)?.dirty, true);
          }
        } finally {
          await blockStore.close();
        }
      }));

    it("is readable in encrypted UFS credentials", () => {
      const sealed = readFileSync(join(stored, "sealed.txt"), "utf8");
      assert.equal(openText(secret, sealed, "mount"), "password");
    });
  });
}
