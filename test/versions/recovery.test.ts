/** Recovery and checkouts that read the versions which a bucket keeps of a job's inputs. */
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import pMap from "p-map";
import type { LineageId } from "../../src/lib/ids.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import { eventually } from "../support/eventually.ts";
import { shellJob } from "../support/shell-job.ts";
import { JobScene, stores } from "./job-scene.ts";

const copy = 'cat "$WEIR_IN_0"';

for (const [name, start] of Object.entries(stores)) {
  describe(`Old versions of inputs on ${name}`, function () {
    this.timeout(120_000);
    const scene = new JobScene(start);
    let bucket: Awaited<ReturnType<JobScene["bucket"]>>;
    const versionIds = async (id: LineageId) => {
      const files = await scene.json<{ versionId?: string }[]>(
        "lineage",
        "show",
        `${id}`,
        "--inputs",
      );
      return files.map(({ versionId }) => versionId);
    };
    const checkout = async (id: LineageId, output: string) => {
      await scene.json("lineage", "checkout", `${id}`);
      return scene.read(output);
    };
    const refused = (id: LineageId, message: RegExp) =>
      scene.fails(message, "lineage", "checkout", `${id}`);
    /** Runs a job that copies a new object, archives the run, and overwrites the object. */
    const oldRun = async (key: string, script = copy, changes = {}) => {
      const versionId = await bucket.put(key, "old");
      await scene.json("fs", "sync", "/b");
      const id = await scene.run(`/${key}`, [`/b/${key}`], script, changes);
      await scene.archive(id);
      await bucket.put(key, "new");
      return { id, versionId };
    };

    before(async () => {
      bucket = await scene.bucket("/b", { isVersioned: false });
      await bucket.put("early", "early");
      await bucket.enableVersioning();
      await bucket.mount();
    });

    it("recovers lost outputs, and predicts which it cannot", async () => {
      const ids = [await bucket.put("d/a b", "1"), await bucket.put("d/empty", "")];
      const expiring = await bucket.put("expiring", "2");
      await scene.json("fs", "sync", "/b");
      await scene.admin.writeFile("/b/own", Buffer.from("3"));
      const inputs = ["/b/d", "/b/own", "/b/early"];
      const id = await scene.run("/all", inputs, 'cat "$WEIR_IN_0"/* "$WEIR_IN_1" "$WEIR_IN_2"');
      await scene.run("/doomed", ["/b/expiring"], copy);
      const own = (await bucket.versions()).find(({ Key, IsLatest }) => Key === "own" && IsLatest)!;
      assert.deepEqual(await versionIds(id), [own.VersionId, "null", ...ids]);
      const shown = (await scene.cli("lineage", "show", `${id}`)).stdout;
      assert.ok(shown.includes(`version id ${own.VersionId}`), shown);

      for (const key of ["d/a b", "d/empty", "expiring"]) await bucket.remove(key);
      for (const key of ["own", "early"]) await bucket.put(key, "other");
      await bucket.remove("expiring", expiring);
      await scene.cluster.replaceWorkers();
      const expired = /needs "\/b\/expiring".*its recorded version \S+ has expired/;
      await assert.rejects(scene.read("/doomed"), expired);
      await scene.fails(expired, "lineage", "recover", "/doomed", "--dry-run");
      assert.equal((await scene.admin.lineages.plan("/all")).length, 1);
      assert.equal(await scene.read("/all"), "13early");
      assert.equal(await scene.read("/b/own"), "other");
      await scene.admin.remove("/doomed");
    });

    it("counts an output as recomputable in the loss of a worker", async () => {
      await bucket.put("what-if", "1");
      await scene.json("fs", "sync", "/b");
      // Keep the urgent checkpoint from ending.
      await scene.admin.mkdir("/b/held");
      scene.tap.beforeCall = async ({ method, path }) =>
        method === "PUT" && path.endsWith("/held/out")
          ? { status: 403, code: "AccessDenied" }
          : true;
      const id = await scene.run("/b/held/out", ["/b/what-if"], copy);
      const { worker } = (await scene.admin.lineages.get(id)).attempts[0]!;
      await bucket.put("what-if", "2");
      await scene.json("fs", "sync", "/b");
      const options = { deadlineMs: 30_000, idempotent: true };
      const impact = await scene.admin.masters.call(masterApi.lossImpact, { worker }, options);
      assert.ok(impact.recomputed.examples.some(({ path }) => path === "/b/held/out"));
      await scene.admin.remove("/b/held/out");
      scene.tap.beforeCall = async () => true;
    });

    it("runs an archived run again after renames, the trash and a new mount", async () => {
      // Only version ids keep a manifest of more than 1,000 files. Testing that once is enough.
      const length = name === "MinIO" ? 1001 : 210;
      const keys = Array.from({ length }, (_, i) => `many/${1000 + i}`);
      await pMap(keys, (key) => bucket.put(key, key.at(-1)!), { concurrency: 32 });
      await scene.json("fs", "sync", "/b");
      await scene.admin.writeFile("/b/draft", Buffer.from("moved"));
      await scene.untilWritten();
      await scene.admin.rename("/b/draft", "/b/final");
      const id = await scene.run(
        "/sum",
        ["/b/many", "/b/final"],
        'cat "$WEIR_IN_0"/* "$WEIR_IN_1"',
      );
      const expected = await scene.read("/sum");
      await scene.archive(id);
      await scene.json("policy", "set", "/b", "--trash", "1h");
      await scene.admin.rename("/b/final", "/b/renamed");
      await scene.admin.remove("/b/renamed");
      await pMap(keys.slice(-210), (key) => bucket.remove(key), { concurrency: 32 });
      await scene.untilWritten();
      await scene.admin.mounts.remove("/b", { force: true });
      await refused(id, /bucket with its recorded version was unmounted/);
      await bucket.mount();
      assert.equal(await checkout(id, "/sum"), expected);
      // The cluster's final fsck checks that deleting the released manifest miscounts no reader.
      await scene.archive((await scene.admin.stat("/sum")).lineageId!);
      await scene.json("lineage", "rm", `${id}`);
    });

    it("records the version of another job's output once that is persisted", async () => {
      await scene.run("/b/noise", [], "date +%N");
      // This input is never persisted, which must not hold up the other.
      await scene.run("/b/cached", [], "echo cached");
      const id = await scene.run("/derived", ["/b/noise", "/b/cached"], copy);
      const expected = await scene.read("/derived");
      assert.deepEqual(await versionIds(id), [undefined, undefined]);
      await scene.admin.lineages.checkpoint("/b/noise");
      await eventually("a version id", async () => (await versionIds(id))[0] !== undefined);
      await scene.archive(id);
      await bucket.put("noise", "other");
      await scene.json("lineage", "checkout", `${id}`, "--only");
      assert.equal(await scene.read("/derived"), expected);
    });

    it("keeps the generation of a data set that a run has read", async () => {
      const set = await scene.bucket("/set");
      for (const key of ["in/file", "other"]) await set.put(key, "old");
      await scene.admin.mounts.add("/set", `s3://${set.name}`, {
        options: set.options,
        immutable: true,
      });
      const id = await scene.run("/from-set", ["/set/in/file"], copy);
      const isStaleAfter = async (key: string) => {
        await set.put(key, "new");
        await scene.admin.sync("/set");
        return (await scene.admin.jobs.status({ job: id }))[0]!.stale;
      };
      assert.deepEqual([await isStaleAfter("other"), await isStaleAfter("in/file")], [false, true]);
      await scene.archive(id);
      await assert.rejects(scene.admin.mounts.remove("/set"), /has read this data set/);
      assert.equal(await checkout(id, "/from-set"), "old");
    });

    it("follows an output's links into a data set that the job declares too", async () => {
      const set = await scene.bucket("/linked");
      for (const key of ["in/a", "in/d/e/b"]) await set.put(key, key);
      const { mounts, jobs } = scene.admin;
      await mounts.add("/linked", `s3://${set.name}`, { options: set.options, immutable: true });
      const job = shellJob("cd {out}; ln -s {in}/a file; ln -s {in}/d tree", {
        captureStdout: false,
      });
      await jobs.run({ inputs: ["/linked/in"], outputs: ["/chosen/"], job });
      const script = "cd $WEIR_IN_0; cat file tree/e/b";
      await assert.rejects(
        scene.run("/undeclared", ["/chosen"], script),
        /link into the data set "\/linked"; declare that/,
      );
      const id = await scene.run("/followed", ["/chosen", "/linked/in"], script);
      assert.equal(await scene.read("/followed"), "in/ain/d/e/b");
      const isStale = async () => (await jobs.status({ job: id })).at(-1)!.stale;
      assert.equal(await isStale(), false);
      await set.put("in/a", "new");
      await scene.admin.sync("/linked");
      assert.equal(await isStale(), true);
    });

    it("records the version at the new key once an input has been renamed", async () => {
      await bucket.put("first-name", "1");
      await scene.json("fs", "sync", "/b");
      await scene.run("/first-name", ["/b/first-name"], copy);
      await scene.admin.rename("/b/first-name", "/b/second-name");
      await scene.untilWritten();
      const id = await scene.run("/second-name", ["/b/second-name"], copy);
      const [moved] = await bucket.versions("second-name");
      assert.deepEqual(await versionIds(id), [moved!.VersionId]);
    });

    it("repeats a lookup that has missed its object", async () => {
      await scene.admin.writeFile("/b/missed", Buffer.from("old"));
      await scene.untilWritten();
      const job = shellJob(copy);
      const id = await scene.admin.lineages.record({
        inputs: ["/b/missed"],
        outputs: ["/missed"],
        job,
      });
      // The bucket gives this answer if a rename has just moved the object.
      scene.tap.beforeCall = async ({ method, path }) => {
        if (method !== "HEAD" || !path.endsWith("/missed")) return true;
        scene.tap.beforeCall = async () => true;
        return { status: 404, code: "NoSuchKey" };
      };
      await scene.admin.lineages.run(id);
      await eventually("a version id", async () => (await versionIds(id))[0] !== undefined);
    });

    it("reads the version of an input that was renamed, and then overwritten in the bucket", async () => {
      await bucket.put("before", "old");
      await scene.json("fs", "sync", "/b");
      const id = await scene.run("/before", ["/b/before"], copy);
      await scene.archive(id);
      await scene.admin.rename("/b/before", "/b/after");
      await scene.untilWritten();
      await bucket.put("after", "new");
      await scene.json("fs", "free", "/b/after");
      assert.equal(await checkout(id, "/before"), "old");
    });

    it("explains a forbidden and an expired version, and leaves the job as it was", async () => {
      const { id, versionId } = await oldRun("guarded");
      scene.tap.beforeCall = async ({ query }) =>
        query.includes("versionId") ? { status: 403, code: "AccessDenied" } : true;
      await refused(id, /refuses to serve its recorded version.*s3:GetObjectVersion/);
      scene.tap.beforeCall = async () => true;
      await bucket.remove("guarded", versionId);
      await refused(id, /needs "\/b\/guarded".*has expired/);
      assert.equal(await scene.read("/guarded"), "replaced\n");
      await bucket.put("guarded", "old");
      assert.equal(await checkout(id, "/guarded"), "old");
    });

    it("never runs a job on other bytes", async () => {
      const { id } = await oldRun("forged");
      const etag = `"${createHash("md5").update("old").digest("hex")}"`;
      const headers = { "content-range": "bytes 0-2/3", etag };
      scene.tap.beforeCall = async ({ query, headers: { range } }) =>
        query.includes("versionId") && range === "bytes=0-2"
          ? { status: 206, code: "", body: "bad", headers }
          : true;
      await refused(id, /"\/b\/forged": its content does not have the recorded hash/);
      scene.tap.beforeCall = async () => true;
    });

    it("refuses a result that differs from that of the run", async () => {
      const { id } = await oldRun("dated", "date +%N");
      await refused(id, /created "\/dated" with different content/);
      assert.equal(await scene.read("/dated"), "replaced\n");
      const declared = await oldRun("random", "date +%N", { deterministic: false });
      await refused(declared.id, /not deterministic/);
    });

    it("looks up each version once, and none without versioning", async () => {
      const plain = await scene.bucket("/plain", { isVersioned: false });
      await plain.mount();
      const lookups = async (root: string, output: string) => {
        await scene.untilWritten();
        const from = scene.tap.requests.length;
        const id = await scene.run(output, [`${root}/counted`], copy);
        const requests = scene.tap.requests.slice(from);
        const isLookup = ({ path, query }: (typeof requests)[number]) =>
          path.endsWith("/counted") || query.includes("versioning");
        return { id, count: requests.filter(isLookup).length };
      };
      for (const root of ["/b", "/plain"]) {
        await scene.admin.writeFile(`${root}/counted`, Buffer.from("old"));
        await scene.admin.lineages.checkpoint(`${root}/counted`);
      }
      const runs = [
        await lookups("/b", "/one"),
        await lookups("/b", "/two"),
        await lookups("/plain", "/three"),
      ];
      assert.deepEqual(
        runs.map(({ count }) => count),
        [1, 0, 0],
      );
      assert.deepEqual(await versionIds(runs[1]!.id), await versionIds(runs[0]!.id));
      await scene.archive(runs[2]!.id);
      await plain.put("counted", "new");
      await refused(runs[2]!.id, /never reached a versioned bucket/);
    });
  });
}
