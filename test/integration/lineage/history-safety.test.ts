import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import type { Job } from "../../../src/rpc/protocol/lineage/jobs.ts";
import { AdminApi } from "../../gateway/http/routes/admin-api.ts";
import { shellJob } from "../../support/shell-job.ts";

describe("The outputs of a run", function () {
  this.timeout(120_000);
  const api = new AdminApi({ workers: 1, overrides: { master: { workerTimeoutMs: 3000 } } });
  const put = (path: string, content: string) => api.client.writeFile(path, Buffer.from(content));
  const read = (path: string) => text(api.client.readFile(path));
  const run = async (output: string, script: string, more?: Partial<Job>, ...inputs: string[]) => {
    const job = shellJob(script, { captureStdout: !output.endsWith("/"), ...more });
    return (await api.client.jobs.run({ inputs, outputs: [output], job })).id;
  };
  const refusesTag = async (id: number, reason: RegExp) => {
    await assert.rejects(api.client.runs.tag(id, `t${id}`), reason);
    assert.deepEqual((await api.client.runs.get(id)).run.tags, []);
  };
  const tree = "cd $WEIR_OUT_0; date +%N > f; ln -s f last";

  it("are kept when the job is invalidated, also downstream", async () => {
    const ids = [await run("/a", "date +%N"), await run("/b", "cat $WEIR_IN_0", {}, "/a")];
    const before = await read("/b");
    await api.client.lineages.invalidate(ids[0]!);
    assert.notEqual(await read("/b"), before);
    for (const id of ids) await api.client.runs.checkout(id);
    assert.deepEqual([await read("/a"), await read("/b")], [before, before]);
  });

  it("are renewed downstream of an invalidated job, even if they are copies", async () => {
    const id = await run("/up/f", "date +%N");
    await api.client.runs.tag(await run("/down", "cat $WEIR_IN_0/f", {}, "/up/"), "down");
    await api.client.lineages.invalidate(id);
    assert.equal(await read("/down"), await read("/up/f"));
  });

  it("stay in place if the invalidated job fails, and a retry reaches its dependents", async () => {
    await put("/in", "ok 1\n");
    const id = await run("/c", "grep ok $WEIR_IN_0", {}, "/in");
    await run("/d", "cat $WEIR_IN_0", {}, "/c");
    await put("/in", "bad\n");
    await assert.rejects(api.client.lineages.invalidate(id), { code: "JobFailed" });
    assert.equal(await read("/c"), "ok 1\n");
    await put("/in", "ok 2\n");
    await api.client.lineages.invalidate((await api.client.lineages.get(id)).replacedBy!);
    assert.equal(await read("/d"), "ok 2\n");
  });

  it("cannot be tagged while an update is pending", async () => {
    const id = await run("/pending", "echo 1");
    const update = { inputs: [], outputs: ["/pending"], job: shellJob("echo 2"), replaces: id };
    const pending = await api.client.lineages.record(update);
    await refusesTag(id, new RegExp(`weir lineage rm ${pending}`));
    await api.client.lineages.run(pending);
    assert.equal((await api.client.runs.tag(id, "after")).run.outputs, "kept");
  });

  it("cannot be tagged if they were modified, or have another link", async () => {
    const [modified, linked] = [await run("/modified", "echo 1"), await run("/linked", "echo 1")];
    await put("/modified", "mine");
    await refusesTag(modified, /"\/modified"/);
    await api.client.link("/linked", "/link");
    await refusesTag(linked, /hard link/);
  });

  it("cannot be tagged if only a part of a directory was kept", async () => {
    const id = await run("/part/", tree);
    await api.client.remove("/part/last");
    await run("/part/", `${tree} # 2`);
    await refusesTag(id, /"\/part\/last"/);
  });

  it("cannot be tagged if kept data fills the quota, which leaves the job as it was", async () => {
    await api.client.mkdir("/q");
    await api.client.policies.set("/q", { quota: { bytes: 7, inodes: undefined } });
    for (const n of [1, 2]) await run("/q/o", `echo ${n}23456`);
    const id = await run("/q/o", "echo 3");
    await refusesTag(id, /quota/);
    assert.equal((await api.client.lineages.get(id)).replacedBy, undefined);
  });

  it("are recomputed and persisted for a tag if they were lost before they were kept", async () => {
    const script = (n: number) => `cd $WEIR_OUT_0; : > empty; echo ${n} > f`;
    const id = await run("/lost/", script(1), { checkpoint: "lazy" });
    const { inode } = await api.client.stat("/lost/f");
    await api.cluster.replaceWorkers();
    await run("/lost/", script(2), { checkpoint: "lazy" });
    await api.client.runs.tag(id, "lost");
    assert.equal((await api.client.inodes.getStatus(inode)).persistence, "persisted");
  });

  it("survive their removal and the loss of all workers as soon as they are tagged", async () => {
    const id = await run("/safe/", tree, { checkpoint: "lazy", keepRuns: 0 });
    const before = await read("/safe/f");
    await api.client.runs.tag(id, "safe");
    await api.cluster.replaceWorkers();
    await api.client.remove("/safe", { recursive: true });
    await api.client.runs.checkout("safe");
    assert.equal(await read("/safe/last"), before);
  });
});
