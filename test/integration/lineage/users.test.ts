import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { chmod, mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { bytesOf } from "../../../src/client/by-path/file-streams.ts";
import { type Config, loadConfig } from "../../../src/lib/config/config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import type { Job } from "../../../src/rpc/protocol/lineage/jobs.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { shellJob } from "../../support/shell-job.ts";
import { configOfUser } from "../../support/users.ts";

describe("jobs of ordinary users [needs: root]", () => {
  let cluster: LocalCluster;
  let admin: WeirClient, ann: WeirClient, bob: WeirClient;

  const connect = (config: Config) =>
    WeirClient.connect({ config, logger: silentLogger, name: "test" });
  const record = (by: WeirClient, output: string, job: Job, ...inputs: string[]) =>
    by.lineages.record({ inputs, outputs: [output], job });
  const run = async (...args: Parameters<typeof record>) => {
    const [by, output] = args;
    await by.lineages.run(await record(...args));
    return text(by.readFile(output));
  };
  const copy = shellJob('cat "$WEIR_IN_0"');

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-job-users-"));
    await chmod(directory, 0o755);
    // The worst case: all of the worker's files are below a directory that jobs can read.
    const worker = { jobPaths: [...loadConfig({}).worker.jobPaths, directory] };
    const overrides = { worker, master: { workerTimeoutMs: 3000 } };
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, overrides });
    admin = await connect(cluster.config);
    ann = await connect(await configOfUser(cluster, { uid: 15_001 }));
    bob = await connect(await configOfUser(cluster, { uid: 15_002 }));
    await admin.setAttributes("/", { mode: 0o1777 });
  });

  after(async () => {
    await Promise.all([admin, ann, bob].map((client) => client.close()));
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  it("lose a group with their owner, even if they were recorded before", async () => {
    const user = { uid: 15_003, groups: [3000] };
    await admin.mkdir("/team", { mode: 0o750 });
    await admin.setAttributes("/team", { gid: 3000 });
    await admin.writeFile("/team/f", Buffer.from("secret"), { writeType: "CACHE_THROUGH" });
    const member = await connect(await configOfUser(cluster, user));
    const reader = await record(member, "/team-copy", shellJob('cat "$WEIR_IN_0"/*'), "/team");
    const groups = await record(member, "/team-groups", shellJob("id -G"));
    await member.close();
    await admin.users.remove(`user-${user.uid}`);
    const former = await connect(await configOfUser(cluster, { uid: user.uid }));
    try {
      await assert.rejects(former.lineages.run(reader), /may not/);
      await former.lineages.run(groups);
      assert.equal(await text(former.readFile("/team-groups")), `${user.uid}\n`);
    } finally {
      await former.close();
    }
  });

  it("run as their owner, also when an admin's read recovers them", async () => {
    assert.equal(await run(ann, "/id", shellJob("id -u; id -G")), "15001\n15001\n");
    const { uid, lineageId } = await ann.stat("/id");
    assert.equal(uid, 15_001);
    await cluster.replaceWorkers();
    assert.equal(await text(admin.readFile("/id")), "15001\n15001\n");
    const { attempts } = await ann.lineages.get(lineageId!);
    assert.equal(attempts.filter(({ exitCode }) => exitCode === 0).length, 2);
  });

  it("keep a differing result that only their owner can read and accept", async () => {
    const job = shellJob('date +%N > "$WEIR_OUT_0/now"', {
      captureStdout: false,
      checkpoint: "lazy",
    });
    const lineage = await record(ann, "/dated/", job);
    await ann.lineages.run(lineage);
    // A reader keeps the output of a lazy job from being checkpointed.
    await record(ann, "/dated-copy", copy, "/dated/now");
    await cluster.replaceWorkers();
    await assert.rejects(text(bob.readFile("/dated/now")), /the job's owner can publish it/);
    await assert.rejects(ann.lineages.recover("/dated"), /kept for review/);
    const { epoch, outputs } = (await ann.lineages.get(lineage)).diverged!;
    const options = { deadlineMs: 30_000, idempotent: true };
    const page = { lineage, root: outputs[0]!.output.inode, from: 0 };
    const hidden = { code: "NotFound" };
    await assert.rejects(bob.masters.call(masterApi.lineageManifest, page, options), hidden);
    await assert.rejects(
      bob.masters.call(masterApi.acceptLineage, { lineage, epoch }, options),
      hidden,
    );
    const { files } = await ann.masters.call(masterApi.lineageManifest, page, options);
    const readDiverged = async (by: WeirClient) =>
      text(bytesOf(await by.inodes.open(files[0]!.inode, { read: true, write: false }), {}));
    await assert.rejects(readDiverged(bob), { code: /NotFound|PermissionDenied/ });
    const diverged = await readDiverged(ann);
    await ann.lineages.accept(lineage);
    assert.equal(await text(bob.readFile("/dated/now")), diverged);
  });

  it("get their owner's groups, except root's", async () => {
    const member = admin.as({ uid: 15_003, gid: 15_003, groups: [0, 15_010] });
    assert.equal(await run(member, "/groups", shellJob("id -G")), "15003 15010\n");
  });

  it("can run an input as their program", async () => {
    await run(ann, "/script", shellJob("printf '#!/bin/sh\\necho hello'"));
    const job = shellJob("{in}", { shell: false });
    assert.equal(await run(ann, "/greeting", job, "/script"), "hello\n");
  });

  it("cannot see the worker's files below worker.jobPaths, whatever their modes", async () => {
    const { directory, configPath } = cluster;
    await writeFile(join(directory, "public"), "public\n");
    execFileSync("chmod", ["a+rX", "public", configPath, "certs", "worker-1", "worker-1/mem"], {
      cwd: directory,
    });
    const script = `cd ${directory}; cat public ${configPath}; find certs worker-1/mem -mindepth 1`;
    assert.equal(await run(ann, "/seen", shellJob(script)), "public\n");
    const scratch = shellJob('ls "$HOME/../.." | wc -l');
    assert.equal(await run(ann, "/scratch", scratch), "1\n");
  });

  it("cannot test for host files by naming them as the program", async () => {
    const job = shellJob(import.meta.filename, { shell: false });
    await assert.rejects(run(ann, "/probe", job), /no such program/);
  });

  it("cannot test for files in a private directory through a trace", async () => {
    await bob.mkdir("/closed", { mode: 0o700 });
    await bob.mkdir("/closed/there");
    const point = cluster.config.fuse.mountPoint;
    await mkdir(point);
    const mount = { point, directories: [], trace: { listed: [], made: [], placeholders: [] } };
    const job = shellJob(`cat ${point}/closed/there; id -u`, { mount });
    assert.equal(await run(ann, "/traced", job), "15001\n");
    await assert.rejects(run(bob, "/traced-too", job), /exists but is not an input/);
  });

  it("are hidden from other users, even those who depend on them", async () => {
    const id = await record(ann, "/broken", shellJob("echo secret >&2; false"));
    const own = await record(bob, "/dependent", copy, "/broken");
    for (const method of ["get", "run", "invalidate", "delete"] as const) {
      await assert.rejects(bob.lineages[method](id), { code: "NotFound" });
    }
    for (const method of ["graph", "plan"] as const) {
      const nodes = await bob.lineages[method]("/dependent");
      assert.deepEqual(
        nodes.flatMap((node) => [node.id, ...node.parents]),
        [own],
      );
    }
    const redacted = { code: "JobFailed", message: /^(?!.*secret).*another user's job/s };
    await assert.rejects(bob.lineages.run(own), redacted);
    await assert.rejects(bob.lineages.recover("/broken"), redacted);
    await assert.rejects(text(bob.readFile("/broken")), redacted);
    await assert.rejects(ann.lineages.run(id), /secret/);
    await bob.lineages.delete(own);
    await ann.lineages.delete(id);
  });

  it("do not get content that an input received after it became private", async () => {
    const earlier = await run(ann, "/report", shellJob("date +%N"));
    const spy = await record(bob, "/spied", copy, "/report");
    const { lineageId } = await ann.setAttributes("/report", { mode: 0o600 });
    assert.equal((await ann.lineages.invalidate(lineageId!)).length, 1);
    assert.notEqual(await text(ann.readFile("/report")), earlier);
    assert.equal(await text(bob.readFile("/spied")), earlier);
    await assert.rejects(bob.lineages.invalidate(spy), { code: "PermissionDenied" });
  });
});
