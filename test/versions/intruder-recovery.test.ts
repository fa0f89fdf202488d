/**
 * A user whose job once read a file tries to get at its old version after losing access. Each attack
 * must fail, and must succeed once the access is back, which shows that the attack works.
 */
import assert from "node:assert/strict";
import type { WeirClient } from "../../src/client/client.ts";
import type { LineageId } from "../../src/lib/ids.ts";
import { toMetadata } from "../../src/ufs/object-store/keys.ts";
import { shellJob } from "../support/shell-job.ts";
import { configOfUser } from "../support/users.ts";
import { connect, JobScene, stores } from "./job-scene.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";

const uid = 15_001;
const team = 15_100;
const copy = 'cat "$WEIR_IN_0"';

for (const [name, start] of Object.entries(stores)) {
  describe(`With old versions on ${name}, an intruder [needs: root]`, function () {
    this.timeout(120_000);
    // This hook must come before the one that stops the cluster.
    after(() => intruder.close());
    const scene = new JobScene(start);
    let bucket: Awaited<ReturnType<JobScene["bucket"]>>;
    let intruder: WeirClient;
    const put = (key: string, content: string, mode = 0o644, gid = 0) =>
      bucket.put(key, content, toMetadata({ mode, uid: 0, gid }));
    const chmod = (path: string, mode: number) => scene.admin.setAttributes(path, { mode });
    const join = async (groups: number[]) => {
      await intruder?.close();
      await scene.admin.users.remove(`user-${uid}`).catch(() => undefined);
      intruder = await connect(await configOfUser(scene.cluster, { uid, groups }));
    };
    /** Returns an archived run of the intruder that has copied `key` to `output`. */
    const oldRun = async (key: string, output: string) => {
      await scene.json("fs", "sync", "/b");
      const id = await scene.run(output, [`/b/${key}`], copy, { by: intruder });
      await scene.archive(id, intruder);
      return id;
    };
    const steal = async (id: LineageId) => {
      await intruder.runs.checkout(id);
      return scene.read((await intruder.lineages.get(id)).outputs[0]!.path, intruder);
    };

    before(async () => {
      bucket = await scene.bucket("/b");
      await bucket.mount();
      await join([team]);
    });

    it("cannot read a version whose own permissions exclude them", async () => {
      await put("team", "secret", 0o640, team);
      const id = await oldRun("team", "/team");
      await put("team", "public");
      await join([]);
      await assert.rejects(steal(id), /may not read its recorded version/);
      await join([team]);
      assert.equal(await steal(id), "secret");
    });

    it("cannot read a version below a directory that is closed, wherever it is now", async () => {
      await scene.admin.mkdir("/b/top");
      await scene.admin.mkdir("/b/top/sub");
      await scene.admin.writeFile("/b/top/sub/file", Buffer.from("secret"));
      await scene.untilWritten();
      const id = await oldRun("top/sub/file", "/below");
      await scene.admin.remove("/b/top/sub/file");
      await scene.admin.remove("/b/top/sub");
      await chmod("/b/top", 0o700);
      await assert.rejects(steal(id), /may not search a directory/);
      await scene.admin.rename("/b/top", "/b/moved");
      await assert.rejects(steal(id), /may not search a directory/);
      await chmod("/b/moved", 0o755);
      assert.equal(await steal(id), "secret");
    });

    it("cannot read a version of a file that is private now", async () => {
      await put("closed", "secret");
      const id = await oldRun("closed", "/closed");
      // The masters have not seen this change yet.
      await put("closed", "private", 0o600);
      await assert.rejects(steal(id), /may not read the file that is now at its path/);
      await chmod("/b/closed", 0o644);
      assert.equal(await steal(id), "secret");
    });

    it("cannot read a version of a file that was renamed and is private now", async () => {
      await put("named", "secret");
      const id = await oldRun("named", "/named");
      await scene.admin.rename("/b/named", "/b/renamed");
      await chmod("/b/renamed", 0o600);
      await assert.rejects(steal(id), /may not read the file any more/);
      await chmod("/b/renamed", 0o644);
      assert.equal(await steal(id), "secret");
    });

    it("cannot hide the file that is private now behind another path", async () => {
      await put("linked", "secret");
      await intruder.symlink("/b/linked", "/link");
      await scene.json("fs", "sync", "/b");
      const id = await scene.run("/linked", ["/link"], copy, { by: intruder });
      await scene.archive(id, intruder);
      await intruder.remove("/link");
      await scene.admin.remove("/b/linked");
      await scene.untilWritten();
      await put("linked", "private", 0o600);
      await assert.rejects(steal(id), /may not read the file that is now at its path/);
      await chmod("/b/linked", 0o644);
      assert.equal(await steal(id), "secret");
    });

    it("cannot have a lost output recovered from such a version, even by an admin", async () => {
      await put("source", "secret");
      await scene.json("fs", "sync", "/b");
      await scene.run("/lost", ["/b/source"], copy, { by: intruder });
      await put("source", "private", 0o600);
      await scene.cluster.replaceWorkers();
      await assert.rejects(scene.read("/lost"), /may not read the file that is now at its path/);
      await put("source", "public");
      assert.equal(await scene.read("/lost", intruder), "secret");
    });

    it("cannot give a job a version of their choice", async () => {
      const versionId = await put("vault", "secret", 0o600);
      await put("bait", "bait");
      await scene.json("fs", "sync", "/b");
      const { inode, version, mountId } = await intruder.stat("/b/bait");
      const rights = { mode: 0o644, uid, gid: uid };
      const object = { mountId, path: "vault", fingerprint: "", rights, ancestors: [] };
      const { inode: parent } = await intruder.stat("/");
      const command = {
        kind: "recordLineage",
        inputs: [{ path: "/b/bait", inode, version, versionId, object }],
        outputs: [{ path: "/forged", parent, name: "forged" }],
        job: shellJob(copy),
        name: "forged",
        uid,
        gid: uid,
      } as const;
      const [{ masters }, limits] = [intruder, { deadlineMs: 30_000, idempotent: true }];
      const { session } = await masters.call(masterApi.openSession, { clientName: "" }, limits);
      const request = { session, sequence: 1, acknowledgedBelow: 1, atomic: false };
      await masters.call(masterApi.mutate, { ...request, commands: [command] }, limits);
      const lineage = await intruder.jobs.resolve("forged");
      await intruder.lineages.run(lineage);
      const [input] = (await intruder.lineages.get(lineage)).inputs;
      const bait = (await bucket.versions()).find(({ Key }) => Key === "bait")!;
      assert.deepEqual([input!.versionId, input!.object], [bait.VersionId, undefined]);
    });
  });
}
