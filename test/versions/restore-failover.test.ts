/** An owner undoes `rm -rf` and overwrites on Ceph while the leader is killed. `WEIR_TEST_FILES` scales it. */
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import pMap from "p-map";
import { WeirClient } from "../../src/client/client.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { leaderOf } from "../integration/support/kill-leader.ts";
import { eventually } from "../support/eventually.ts";
import { LocalCluster } from "../support/local-cluster.ts";
import { s3Server } from "../support/servers/s3-server.ts";
import { clientOf, persisted, treeAt, untilEnded, write } from "./restore-scene.ts";
import { newBucket } from "./versioned-bucket.ts";

const fileCount = Number(process.env["WEIR_TEST_FILES"] ?? 600);
const [owner, group] = [2001, 3000];
const modes = [0o644, 0o600, 0o755, 0o440];
const range = (count: number) => Array.from({ length: count }, (_, i) => i);
const many = { concurrency: 32 };

describe(`A restore of ${fileCount} files on Ceph [needs: s3]`, function () {
  const timeoutMs = 240_000 + 150 * fileCount;
  this.timeout(timeoutMs);
  const cleanups = new AsyncDisposableStack();
  after(() => cleanups.disposeAsync());

  it("gives their owner the same bytes, owners, modes, times and links, across a failover", async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-restore-failover-"));
    cleanups.defer(() => rm(directory, { recursive: true, force: true }));
    const bucket = await newBucket(await s3Server());
    const cluster = await LocalCluster.start({ directory, masters: 3, workers: 1 });
    cleanups.defer(() => cluster.close());
    const admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    cleanups.defer(() => admin.close());
    const user = await clientOf(cluster, owner, [group]);
    cleanups.defer(() => user.close());
    await admin.mounts.add("/lake", bucket.uri, { options: bucket.options });
    await admin.mkdir("/lake/home");
    await admin.setAttributes("/lake/home", { uid: owner, gid: owner });

    // Nine of ten directories are removed later, and the files of the tenth are overwritten.
    const top = "/lake/home/tree";
    const directoryOf = (i: number) => `${top}/${i % 10 === 0 ? "kept" : "removed"}/d${i % 20}`;
    const fileOf = (i: number) => `${directoryOf(i)}/f${i}`;
    for (const i of range(20))
      await user.mkdir(directoryOf(i), { parents: true, mode: i % 3 === 0 ? 0o750 : 0o755 });
    const create = async (i: number) => {
      await write(user, fileOf(i), `content of ${i}\n`.repeat(i % 50), modes[i % 4]);
      if (i % 7 === 0)
        await user.setAttributes(fileOf(i), { gid: group, mtime: { sec: 1e9 + i, nsec: i } });
      if (i % 25 === 1) await user.symlink(`f${i}`, `${directoryOf(i)}/link${i}`);
    };
    await pMap(range(fileCount), create, many);
    await user.mkdir(`${top}/removed/empty`, { mode: 0o700 });
    for (const [i, name] of Object.keys(await treeAt(user, top)).entries())
      if (!/\/(f|link)\d+$/.test(name))
        await user.setAttributes(top + name, { mtime: { sec: 1.1e9 + i, nsec: 7 } });
    const before = await treeAt(user, top, { withDirectoryTimes: true });
    const asOf = await persisted(cluster, top);

    await user.remove(`${top}/removed`, { recursive: true });
    const overwritten = range(fileCount).filter((i) => i % 10 === 0);
    await pMap(overwritten, (i) => write(user, fileOf(i), "a mistake"), many);

    const leader = await leaderOf(cluster);
    const { id } = await user.treeOps.startRestore(top, { asOf });
    const hasBegun = async () => (await user.treeOps.get(id)).done > fileCount / 10;
    await eventually("the first copies", hasBegun, timeoutMs);
    await leader.kill();
    assert.equal((await user.treeOps.get(id)).state, "running", "it ended before the failover");
    leader.start();
    await leader.ready();
    const job = await untilEnded(user, id, timeoutMs);

    const linkCount = range(fileCount).filter((i) => i % 25 === 1).length;
    assert.deepEqual([job.failures, job.skips], [[], {}]);
    assert.deepEqual([job.state, job.done], ["done", fileCount + linkCount]);
    // Only the parent of the removed directory has changed.
    const withoutTop = ({ "": _, ...below }: Record<string, string>) => below;
    const shown = await treeAt(user, top, { withDirectoryTimes: true });
    assert.deepEqual(withoutTop(shown), withoutTop(before));
    // A new mount knows only what the bucket has.
    await persisted(cluster, top);
    await admin.mounts.remove("/lake");
    await admin.mounts.add("/lake", bucket.uri, { options: bucket.options });
    assert.deepEqual(await treeAt(user, top, { withDirectoryTimes: true }), before);
  });
});
