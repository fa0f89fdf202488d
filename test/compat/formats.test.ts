/** Tests that formats do not change by accident, and that other format versions are rejected. */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { readdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { Level } from "level";
import { systemClock } from "../../src/lib/clock.ts";
import { loadConfig } from "../../src/lib/config/config.ts";
import { WeirError } from "../../src/lib/errors.ts";
import { formatVersion } from "../../src/lib/codec/format-version.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { type Schema, struct, text } from "../../src/lib/codec/schema.ts";
import { backupMagic } from "../../src/master/backup/format.ts";
import { restoreBackup } from "../../src/master/backup/restore.ts";
import { resolvePath } from "../../src/master/state/namespace/path-walk.ts";
import { openMetastore } from "../../src/master/metastore/level-store.ts";
import { hashRow } from "../../src/master/metastore/state-hash.ts";
import { rowWithChecksum } from "../../src/master/metastore/row-checksum.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import { decodeBody, encodeBody } from "../../src/rpc/transport/wire.ts";
import { withTempDir } from "../support/temp-dir.ts";
import { fixtures, golden } from "./golden.ts";

const goldenBackup = join(fixtures, "small.weirbackup");

/** Drops undefined fields and normalizes buffer types. */
function plain(value: unknown): unknown {
  if (value instanceof Uint8Array) return `bytes ${Buffer.from(value).toString("hex")}`;
  if (value instanceof WeirError) return [value.code, value.message, value.outcome];
  if (Array.isArray(value)) return value.map(plain);
  if (typeof value !== "object" || value === null) return value;
  const fields = Object.entries(value).filter(([, field]) => field !== undefined);
  return Object.fromEntries(fields.map(([key, field]) => [key, plain(field)]));
}

/** Restores a backup below `base`; returns the directory of its state. */
async function restore(backup: string, base: string): Promise<string> {
  const dataDir = join(base, "data");
  await restoreBackup({ backup, dataDir, name: "master-1", config: loadConfig({}), logger });
  return join(dataDir, "state");
}

describe("the golden fixtures (`npm run fixtures` rewrites them)", () => {
  const encoded = JSON.parse(readFileSync(join(fixtures, "encoded.json"), "utf8")) as Record<
    string,
    string
  >;

  for (const { name, value, write, read } of golden) {
    it(`match the encoding of the ${name}`, () => {
      assert.equal(Buffer.from(write()).toString("hex"), encoded[name]);
      assert.deepEqual(plain(read(Buffer.from(encoded[name]!, "hex"))), plain(value));
    });
  }

  it("hold a backup that can be restored [slow]", () =>
    withTempDir(async (base) => {
      const directory = await restore(goldenBackup, base);
      const metastore = await openMetastore({ directory, clock: systemClock, logger });
      const link = resolvePath(metastore, "/link");
      await metastore.close();
      assert.ok(link.found);
      const { size, nlink, persistence } = link.inode;
      assert.deepEqual([size, nlink, persistence], [250, 2, "persisted"]);
    }));
});

for (const version of [2, formatVersion + 1]) {
  describe(`format version ${version}`, () => {
    const message = new RegExp(`has format version ${version}, .* only version ${formatVersion}`);
    const refusal = { code: "NotSupported", message };

    it("is refused in a backup, before anything is restored", () =>
      withTempDir(async (base) => {
        const bytes = readFileSync(goldenBackup);
        bytes[backupMagic.length - 1] = version;
        await writeFile(join(base, "other"), bytes);
        await assert.rejects(restore(join(base, "other"), base), refusal);
        assert.deepEqual(await readdir(base), ["other"]);
      }));

    it("is refused in a metastore [slow]", () =>
      withTempDir(async (base) => {
        const directory = await restore(goldenBackup, base);
        const name = readFileSync(join(directory, "CURRENT"), "utf8").trim();
        const level = new Level<string, Uint8Array>(join(directory, name), {
          valueEncoding: "view",
        });
        const key = "meta/applied";
        const value = (await level.get(key)).subarray(0, -4);
        value[0] = version;
        const hash = { low: 0, high: 0 };
        hashRow(key, value, hash);
        await level.put(key, rowWithChecksum(value, hash));
        await level.close();
        await assert.rejects(openMetastore({ directory, clock: systemClock, logger }), refusal);
      }));

    it("is refused in the requests of clients and workers", () => {
      const body = encodeBody(struct({ format: text }), { format: `weir-${version}` });
      for (const method of ["openSession", "registerWorker", "heartbeat"] as const) {
        const schema: Schema<unknown> = masterApi[method].request;
        assert.throws(() => decodeBody(schema, body, method), {
          code: "NotSupported",
          message: /run the same build/,
        });
      }
    });
  });
}
