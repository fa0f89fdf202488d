/** Tests that garbage collection bounds the space of overwritten files, even across crashes. */
import assert from "node:assert/strict";
import { statSync } from "node:fs";
import { mkdtemp, readdir, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import type { FileHandle } from "../../../src/client/file-system.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { damageIn } from "../../support/fsck.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { killLeader } from "../support/kill-leader.ts";

const mib = 1024 ** 2;
const fileBytes = 4 * mib;
const pageBytes = 4096;
/** The garbage threshold that triggers collection, plus twice the file size. */
const maxKeptBytes = 16 * mib + 2 * fileBytes;

describe("A repeatedly overwritten file", function () {
  this.timeout(180_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-evacuation-"));
    const overrides = { master: { retiredGraceMs: 1000 }, client: { writeType: "MUST_CACHE" } };
    cluster = await LocalCluster.start({ directory, masters: 3, workers: 2, overrides });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "writer" });
  });
  after(async () => {
    await client.close();
    await cluster.close();
    await rm(directory, { recursive: true, force: true });
  });

  /**
   * Each round keeps one page of the previous round and overwrites everything after it. `between`
   * runs after each round is committed.
   */
  async function overwrite(
    path: string,
    { rounds, between }: { rounds: number; between?: (round: number) => Promise<void> },
  ): Promise<{ handle: FileHandle; wanted: Buffer }> {
    const wanted = Buffer.alloc(fileBytes);
    await client.writeFile(path, wanted);
    const handle = await client.open(path, "r+");
    for (let round = 1; round <= rounds; round++) {
      const from = round * pageBytes;
      await handle.write(from, wanted.fill(round, from).subarray(from));
      await handle.sync();
      await between?.(round);
    }
    return { handle, wanted };
  }

  /** Waits until no worker stores much more than the file's size. */
  async function shrinks(path: string): Promise<void> {
    const { inode } = await client.stat(path);
    const heldBy = async (worker: string) => {
      const paths = await readdir(join(directory, worker), { recursive: true });
      return paths
        .filter((each) => new RegExp(`^${String(inode)}\\.\\d+$`).test(basename(each)))
        .map((each) => statSync(join(directory, worker, each), { throwIfNoEntry: false })?.size)
        .reduce((sum: number, size) => sum + (size ?? 0), 0);
    };
    const isLittle = async () => {
      const held = await Promise.all(cluster.workers.map(({ name }) => heldBy(name)));
      return Math.max(...held) >= fileBytes && Math.max(...held) <= maxKeptBytes;
    };
    await eventually(`the block files of ${path} to be about as long as it is`, isLittle, 90_000);
  }

  async function assertContent(path: string, wanted: Buffer): Promise<void> {
    const parts: Uint8Array[] = [];
    for await (const part of client.readFile(path)) parts.push(part);
    assert.ok(wanted.equals(Buffer.concat(parts)), "another content");
  }

  it("has its garbage reclaimed while open, even if each block file has a live page", async () => {
    // Three block files are left, of 17 rounds each.
    const { handle, wanted } = await overwrite("/open", { rounds: 52 });
    await shrinks("/open");
    assert.ok(wanted.equals(await handle.read(0, fileBytes)), "another content for its writer");
    await handle.close();
    await assertContent("/open", wanted);
  });

  it("stays readable through an old handle after its data is moved and then overwritten", async () => {
    const { handle, wanted } = await overwrite("/read", { rounds: 15 });
    await handle.close();
    const { config } = cluster;
    const other = await WeirClient.connect({ config, logger: silentLogger, name: "reader" });
    try {
      const reading = await other.open("/read");
      await reading.read(0, 1);
      await shrinks("/read");
      const writing = await client.open("/read", "r+");
      await writing.write(fileBytes - 1, Buffer.from("!"));
      await writing.close();
      assert.ok(wanted.equals(await reading.read(0, fileBytes)), "another content");
      await reading.close();
    } finally {
      await other.close();
    }
  });

  it("loses nothing when workers and leaders are killed meanwhile", async () => {
    const between = async (round: number) => {
      if (round % 17 !== 1 || round === 1) return;
      // The writer has just finished a block file, which is about to be garbage collected.
      const worker = cluster.workers[round % 2]!;
      await Promise.all([worker.kill(), killLeader(cluster)]);
      worker.start();
      await worker.ready();
    };
    const { handle, wanted } = await overwrite("/killed", { rounds: 52, between });
    await handle.close();
    await shrinks("/killed");
    await assertContent("/killed", wanted);
    const isSound = async () => {
      for (const master of client.masters.each) assert.deepEqual(await damageIn(master, []), []);
      return true;
    };
    await eventually("nothing to be left that no file names, nor to be lost", isSound, 90_000);
  });
});
