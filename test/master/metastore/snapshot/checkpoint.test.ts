/** Tests file-level checkpoints: reading them without LevelDB and installing them elsewhere. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { promises, readdirSync, readlinkSync } from "node:fs";
import { cp, mkdir, readdir, readFile, rm, truncate, writeFile } from "node:fs/promises";
import { syncBuiltinESMExports } from "node:module";
import { join } from "node:path";
import { mock } from "node:test";
import * as fc from "fast-check";
import { Level } from "level";
import { seededRandom, systemClock } from "../../../../src/lib/clock.ts";
import { hasCode } from "../../../../src/lib/errors.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { Checkpoint } from "../../../../src/master/metastore/snapshot/checkpoint.ts";
import { latestIn, runsOf } from "../../../../src/master/metastore/snapshot/checkpoint-entries.ts";
import { openMetastore } from "../../../../src/master/metastore/level-store.ts";
import { encodings, type Ldb } from "../../../../src/master/metastore/stored-rows.ts";
import {
  everything,
  type KeyRange,
  type Metastore,
  type MetastoreSnapshot,
} from "../../../../src/master/metastore/types.ts";
import { withTempDir } from "../../../support/temp-dir.ts";

const common = { clock: systemClock, logger: silentLogger };

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found: T[] = [];
  for await (const item of items) found.push(item);
  return found;
}

async function* each<T>(items: readonly T[]): AsyncGenerator<T> {
  yield* items;
}

function nameOf(chunk: Uint8Array): string {
  return Buffer.from(chunk.subarray(1, 1 + chunk[0]!)).toString();
}

/** Lists this process's open files in a directory, including deleted ones. */
function openIn(directory: string): string[] {
  return readdirSync("/proc/self/fd").flatMap((fd) => {
    try {
      return [readlinkSync(`/proc/self/fd/${fd}`)].filter((path) => path.startsWith(directory));
    } catch {
      return [];
    }
  });
}

describe("the entries of a checkpoint", function () {
  this.timeout(120_000);

  const bytesOf = (key: string) => Buffer.from(key, "latin1");
  const key = fc
    .array(fc.constantFrom("\x01", "a", "b", "\x80", "\xfe", "x".repeat(700)), { maxLength: 4 })
    .map((parts) => `k${parts.join("")}`);
  /** A mix of compressible and incompressible data. */
  const value = fc
    .tuple(fc.constantFrom(0, 3, 70, 300, 70_000), fc.constantFrom(0, 9, 5000))
    .map(([random, same]) => Buffer.concat([randomBytes(random), Buffer.alloc(same, "weir")]));
  const batch = fc.array(fc.tuple(key, fc.option(value, { freq: 4 })), { maxLength: 30 });

  function rowsIn({ files }: Checkpoint, range: KeyRange): [string, Uint8Array][] {
    const runs = runsOf(files, (reason) => new Error(reason));
    return [...latestIn(runs, range)].flatMap(({ key, value }) => (value ? [[key, value]] : []));
  }

  it("match LevelDB at checkpoint time despite compactions [slow]", () =>
    fc.assert(
      fc.property(
        fc.array(batch, { minLength: 5, maxLength: 40, size: "max" }),
        key,
        key,
        (batches, from, to) =>
          withTempDir(async (directory) => {
            const level: Ldb = new Level(directory, { ...encodings, writeBufferSize: 65_536 });
            const model = new Map<string, Uint8Array>();
            const taken: [Checkpoint, [string, Uint8Array][]][] = [];
            await level.open();
            for (const [i, changes] of batches.entries()) {
              const writing = level.batch();
              for (const [key, value] of changes) {
                if (value === null) writing.del(bytesOf(key));
                else writing.put(bytesOf(key), value);
                if (value === null) model.delete(key);
                else model.set(key, value);
              }
              await writing.write();
              if (i % 4 !== 0) continue;
              const rows = [...model].sort(([a], [b]) => (a < b ? -1 : 1));
              taken.push([await Checkpoint.take(directory, (work) => work()), rows]);
            }
            await level.close();
            for (const name of await readdir(directory)) await rm(join(directory, name));
            for (const [checkpoint, rows] of taken) {
              assert.deepEqual(rowsIn(checkpoint, everything), rows);
              const within = rows.filter(([key]) => key >= from && key < to);
              assert.deepEqual(rowsIn(checkpoint, { from, to }), within);
              await checkpoint.close();
            }
            assert.deepEqual(openIn(directory), []);
          }),
      ),
      { numRuns: 25, endOnFailure: true },
    ));

  it("are all there when a compaction ends while its files are opened", () =>
    withTempDir(async (directory) => {
      const level = new Level(directory) as Level & {
        compactRange(from: string, to: string): Promise<void>;
      };
      await level.put("key", "value");
      const list = promises.readdir;
      let compactions = 0;
      const listAndCompact = async (path: string) => {
        const names = await list(path);
        if (compactions++ < 2) await level.compactRange("a", "z");
        return names;
      };
      const checkpoint = await Checkpoint.take(directory, async (work) => {
        const listing = mock.method(promises, "readdir", listAndCompact);
        syncBuiltinESMExports();
        await work().finally(() => {
          listing.mock.restore();
          syncBuiltinESMExports();
        });
      });
      assert.deepEqual(rowsIn(checkpoint, everything), [["key", Buffer.from("value")]]);
      assert.ok(compactions > 0);
      await checkpoint.close();
      await level.close();
    }));
});

describe("a state that is shipped as files", function () {
  this.timeout(120_000);

  /** Opens a metastore with rows in both a table and the log. */
  async function filled(directory: string): Promise<Metastore> {
    let metastore = await openMetastore({ ...common, directory });
    for (let i = 0; i < 3000; i++) metastore.put(`inode/${String(i)}`, randomBytes(200));
    metastore.applied(1, 1);
    await metastore.close();
    metastore = await openMetastore({ ...common, directory });
    metastore.put("inode/1", Buffer.from("newer"));
    metastore.delete("inode/2");
    metastore.applied(7, 2);
    return metastore;
  }

  interface Pair {
    readonly sender: Metastore;
    readonly snapshot: MetastoreSnapshot;
    /** Holds one row, at index 3. */
    readonly receiver: Metastore;
    readonly directory: string;
  }

  function withPair(use: (pair: Pair) => Promise<void>, before?: (path: string) => Promise<void>) {
    return withTempDir(async (directory) => {
      const sender = await filled(join(directory, "sender"));
      await before?.(join(directory, "sender/state-1"));
      const receiver = await openMetastore({ ...common, directory: join(directory, "receiver") });
      receiver.put("inode/old", Buffer.from("old"));
      receiver.applied(3, 1);
      const snapshot = await sender.snapshot();
      try {
        await use({ sender, snapshot, receiver, directory });
      } finally {
        await snapshot.close();
        await Promise.all([sender.close(), receiver.close()]);
      }
      assert.deepEqual(openIn(directory), []);
    });
  }

  async function assertRefused({ receiver, snapshot, directory }: Pair, chunks: Uint8Array[]) {
    await assert.rejects(receiver.installFiles(7, 2, each(chunks), snapshot.hash), (thrown) =>
      hasCode(thrown, "Corrupt"),
    );
    assert.deepEqual([receiver.appliedIndex, receiver.get("inode/old")?.length], [3, 3]);
    assert.deepEqual(await readdir(join(directory, "receiver")), ["CURRENT", "state-1"]);
  }

  it("is unaffected by later writes and survives a restart [slow]", () =>
    withPair(async ({ sender, snapshot, receiver, directory }) => {
      const chunks = await all(snapshot.files!());
      sender.put("inode/3", Buffer.from("later"));
      sender.applied(8, 2);
      await sender.flush();
      assert.deepEqual(await all(snapshot.files!()), chunks);
      await receiver.installFiles(7, 2, snapshot.files!(), snapshot.hash);
      assert.deepEqual([receiver.appliedIndex, receiver.hash()], [7, snapshot.hash]);
      await receiver.close();
      const again = await openMetastore({ ...common, directory: join(directory, "receiver") });
      const rows = await again.iterate(everything, 10_000);
      await again.close();
      const texts = (of: typeof rows) => of.map(([key, value]) => `${key} ${value.join()}`);
      assert.deepEqual(texts(rows), texts((await all(snapshot.rows())).flat()));
      assert.deepEqual([again.flushedIndex, again.flushedTerm, rows.length], [7, 2, 2999]);
    }));

  it("R17: keeps the old state after a kill at any chunk, and installs on retry [slow]", () =>
    withPair(async ({ snapshot, receiver, directory }) => {
      await receiver.flush();
      const images: string[] = [];
      async function* copied(): AsyncGenerator<Uint8Array> {
        for await (const chunk of snapshot.files!()) {
          yield chunk;
          images.push(join(directory, `killed-${images.length}`));
          await cp(join(directory, "receiver"), images.at(-1)!, { recursive: true });
        }
      }
      await receiver.installFiles(7, 2, copied(), snapshot.hash);
      for (const image of images) {
        const again = await openMetastore({ ...common, directory: image });
        assert.deepEqual([again.appliedIndex, again.get("inode/old")?.length], [3, 3]);
        await again.installFiles(7, 2, snapshot.files!(), snapshot.hash);
        assert.equal(again.hash(), snapshot.hash);
        await again.close();
      }
    }));

  it("is rejected cleanly for a bit flip or a missing file or chunk [slow]", () =>
    withPair(async (pair) => {
      const chunks = await all(pair.snapshot.files!());
      const random = seededRandom(1);
      for (const name of new Set(chunks.map(nameOf))) {
        const first = chunks.find((chunk) => nameOf(chunk) === name)!;
        const flipped = Uint8Array.from(first);
        flipped[1 + name.length + random.below(first.length - 1 - name.length)]! ^= 4;
        await assertRefused(pair, chunks.with(chunks.indexOf(first), flipped));
        await assertRefused(pair, chunks.toSpliced(chunks.indexOf(first), 1));
      }
      await assertRefused(pair, []);
    }));

  it("is refused where the sender's LevelDB has lost a row [slow]", () =>
    withTempDir(async (directory) => {
      await (await filled(join(directory, "sender"))).close();
      const level = new Level(join(directory, "sender/state-1"));
      await level.del("inode/77");
      await level.close();
      const open = (name: string) => openMetastore({ ...common, directory: join(directory, name) });
      const [sender, receiver] = [await open("sender"), await open("receiver")];
      const snapshot = await sender.snapshot();
      await assert.rejects(
        receiver.installFiles(7, 2, snapshot.files!(), snapshot.hash),
        (thrown) => hasCode(thrown, "Corrupt"),
      );
      await snapshot.close();
      await Promise.all([sender.close(), receiver.close()]);
    }));

  it("writes only database files", () =>
    withPair(async (pair) => {
      for (const name of [
        "../CURRENT",
        "../../sender/x.log",
        "/tmp/1.log",
        "1.log\n",
        "VERIFIED",
        "",
      ]) {
        await assertRefused(pair, [Buffer.from(`${String.fromCharCode(name.length)}${name}text`)]);
      }
    }));

  it("fails the metastore if a file was truncated", () =>
    withPair(async ({ sender, snapshot, directory }) => {
      const path = join(directory, "sender/state-1");
      await truncate(join(path, (await readdir(path)).find((name) => name.endsWith(".ldb"))!), 9);
      await assert.rejects(all(snapshot.files!()), /"\d+\.ldb" is damaged at byte 9\. To recover/);
      await assert.rejects(sender.flush(), (thrown) => hasCode(thrown, "Corrupt"));
    }));

  it("is refused, with nothing changed, where it cannot be checked [slow]", () =>
    withPair(async ({ snapshot, receiver, directory }) => {
      async function* spoiled() {
        yield* snapshot.files!();
        await mkdir(join(directory, "receiver/state-2/LOCK"));
      }
      await assert.rejects(receiver.installFiles(7, 2, spoiled(), snapshot.hash), (thrown) =>
        hasCode(thrown, "Unavailable"),
      );
      assert.equal(receiver.appliedIndex, 3);
      await receiver.install(7, 2, snapshot.rows(), snapshot.hash);
    }));

  it("matches its checksum despite concurrent log rotation [slow]", () =>
    withTempDir(async (directory) => {
      const metastore = await openMetastore({ ...common, directory });
      const writing = (async () => {
        for (let index = 1; index <= 200; index++) {
          metastore.put(`inode/${String(index % 20)}`, Buffer.alloc(400 * 1024, index));
          metastore.applied(index, 1);
          await metastore.flush();
        }
      })();
      for (let index = 0; index < 200;) {
        const snapshot = await metastore.snapshot();
        ({ index } = snapshot);
        const values = (await all(snapshot.rows())).flat().map(([, value]) => value[0]!);
        assert.equal(Math.max(0, ...values), index);
        await snapshot.close();
      }
      await writing;
      await metastore.close();
    }));

  it("returns no rows from a corrupt block and names the table", async () => {
    const rot = async (path: string) => {
      const name = (await readdir(path)).find((each) => each.endsWith(".ldb"))!;
      const table = await readFile(join(path, name));
      table[table.length >> 1]! ^= 4;
      await writeFile(join(path, name), table, { flag: "r+" });
    };
    await withPair(async ({ snapshot }) => {
      await assert.rejects(all(snapshot.rows()), /"\d+\.ldb" is damaged at byte \d+/);
    }, rot);
  });
});
