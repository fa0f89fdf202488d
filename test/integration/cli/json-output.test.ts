/** `--json` prints the objects of the REST API: no field is missing, renamed or added. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import * as z from "zod";
import * as clusters from "../../../src/api/schemas/cluster.ts";
import { dataJob } from "../../../src/api/schemas/data-jobs.ts";
import { failureList } from "../../../src/api/schemas/failed-runs.ts";
import { fileInfo, fileLocations } from "../../../src/api/schemas/files.ts";
import { lineageRun } from "../../../src/api/schemas/history.ts";
import * as lineage from "../../../src/api/schemas/lineage.ts";
import { mount, unmounted } from "../../../src/api/schemas/mounts.ts";
import {
  cacheShareList,
  dataPolicy,
  pathPolicy,
  policyList,
} from "../../../src/api/schemas/policies.ts";
import { logLevelSetting, logRecord, processEntry } from "../../../src/api/schemas/processes.ts";
import { lineageStatus, reproResult } from "../../../src/api/schemas/repro.ts";
import { statsSample } from "../../../src/api/schemas/stats.ts";
import { whoami } from "../../../src/api/schemas/whoami.ts";
import * as writeback from "../../../src/api/schemas/writeback.ts";
import { AdminApi } from "../../gateway/http/routes/admin-api.ts";
import { eventually } from "../../support/eventually.ts";
import { shellJob } from "../../support/shell-job.ts";
import { weirIn } from "../support/weir-command.ts";

describe("The output of --json", function () {
  this.timeout(120_000);
  const api = new AdminApi({ workers: 1, overrides: { master: { workerTimeoutMs: 3000 } } });
  const local = (...names: string[]) => join(api.cluster.directory, ...names);

  /** Runs a command. Parsing drops unknown fields at any depth, so it must change nothing. */
  async function printed<T>(schema: z.ZodType<T>, command: string, token?: string): Promise<T> {
    const [words, program] = command.split(" -- ");
    const args = [
      ...words!.split(" "),
      "--json",
      ...(program ? ["--", ...program.split(" ")] : []),
    ];
    const environment = { WEIR_CONFIG: api.cluster.configPath, WEIR_TOKEN: token };
    const { stdout, stderr } = await weirIn({ environment }, args);
    assert.notEqual(stdout, "", `${command}: ${stderr}`);
    const value: unknown = JSON.parse(stdout);
    assert.notDeepEqual(value, [], `${command} must list something to check`);
    assert.deepEqual(value, schema.parse(value));
    return value;
  }

  it("describes files", async () => {
    await printed(fileInfo, "fs mkdir /für");
    await api.client.writeFile("/f\xc3\xbcr/\xff", Buffer.from("a name that is not UTF-8"));
    await api.client.writeFile("/file", Buffer.from("b\na\n"));
    await api.client.replicas.persist("/", { wait: true });
    const { entries } = await api.ok<{ entries: unknown }>("GET /files/list?path=/f%C3%BCr");
    assert.deepEqual(await printed(fileInfo.array(), "fs ls /für"), entries);
    assert.deepEqual(await printed(fileInfo.array(), "fs ls -r /für"), entries);
    assert.equal((await printed(fileInfo.array(), "fs ls /file"))[0]!.path, "/file");
    await printed(fileInfo, "fs ln -s file /link");
    await printed(fileInfo, "fs mknod /pipe p");
    await printed(fileInfo.extend({ replicas: pathPolicy.shape.replicas }), "fs stat /file");
    const { workers, ufs } = await printed(fileLocations, "fs stat --locations /file");
    assert.deepEqual([workers.length, ufs?.path], [1, "/file"]);
  });

  it("has the content of a file that takes several reads", async () => {
    const content = randomBytes(2 * 1024 * 1024 + 2);
    await api.client.writeFile("/content", content);
    const { base64 } = await printed(z.looseObject({ base64: z.string() }), "fs cat /content");
    assert.ok(base64 === content.toString("base64"));
    await api.client.remove("/content");
  });

  it("describes the cluster, its processes and the caller", async () => {
    const any = z.unknown();
    const own = { endpoints: any, gateways: any, metrics: any, mount: any, hashes: any };
    await printed(clusters.cluster.extend(clusters.problemList.shape).extend(own), "status");
    await printed(clusters.workerList.shape.workers, "workers ls");
    await printed(processEntry.array(), "processes");
    await printed(logRecord, "logs master-1 --lines 1");
    await printed(logLevelSetting, "logs master-1 --level");
    await printed(statsSample, "stats --count 1");
    await printed(whoami, "whoami");
    const user = await api.ok("GET /whoami", undefined, api.user);
    assert.deepEqual(await printed(whoami, "whoami", api.user), user);
  });

  it("describes path policies", async () => {
    await api.client.mkdir("/ruled");
    await printed(
      pathPolicy,
      "policy set /ruled --pin --ttl 7d --quota-bytes 1GB --replication-min 1",
    );
    const policy = await printed(pathPolicy, "policy get /ruled");
    assert.deepEqual(policy, await api.ok("GET /policy?path=/ruled"));
    await printed(policyList.shape.policies, "policy ls");
    await api.ok("PATCH /policy?path=/ruled", { cacheShare: { minBytes: 5, maxBytes: 9 } });
    const { own } = await printed(pathPolicy, "policy set /ruled --cache-min none");
    assert.deepEqual(own.cacheShare, { maxBytes: 9 });
    const shares = await printed(cacheShareList.shape.shares, "fs shares");
    assert.deepEqual(
      shares.map(({ path, maxBytes }) => [path, maxBytes]),
      [["/ruled", 9]],
    );
    assert.deepEqual({ shares }, await api.ok("GET /cache-shares"));
    await printed(pathPolicy, "policy clear /ruled");
  });

  it("describes mounts, migration policies and data jobs", async () => {
    for (const name of ["hot", "cold"]) await mkdir(local(name));
    await writeFile(local("hot", "a"), "a");
    const layers = ["hot", "cold"].map((name) => `--layer ${name}=file://${local(name)}`);
    await printed(mount, `fs mount /u ${layers.join(" ")} --write hot`);
    await printed(mount, "fs update-mount /u --shared");
    await printed(mount.array(), "fs mounts");
    await printed(dataJob, "fs load /u");
    await printed(
      dataPolicy,
      "policy migration set cool /u --from hot --to cold --pattern * --every 1d",
    );
    const { id } = await printed(dataJob, "policy migration run cool --dry-run");
    await printed(dataJob, `data-jobs wait ${id}`);
    await printed(dataJob.array(), "data-jobs ls");
    assert.notEqual((await printed(dataPolicy, "policy migration ls cool")).runs.length, 0);
    await printed(dataPolicy.array(), "policy migration ls");
    await api.client.dataPolicies.delete("cool");
    await printed(unmounted, "fs unmount /u");
  });

  it("describes recorded jobs", async () => {
    await api.client.writeFile("/in", Buffer.from("b\na\n"));
    const withAttempts = lineage.lineageJob.extend(lineage.jobAttempts.shape);
    const job = (out: string) => `--in /in --out ${out} --env A=b -- sort -o {out} {in}`;
    const { id } = await printed(lineage.submittedJob, `run --record-only ${job("/out")}`);
    const plan = await printed(lineage.recoveryPlan, "lineage recover --dry-run /out");
    assert.deepEqual([plan.totalMs, plan.longestChainMs, plan.unknown], [0, 0, 1]);
    await printed(lineageStatus.shape.jobs, "repro --dry-run");
    await printed(reproResult.shape.steps, "repro");
    await printed(withAttempts, `run ${job("/other")}`);
    const inFull = withAttempts.extend({
      environment: z.record(z.string(), z.string()),
      run: lineageRun,
    });
    const { attempts, environment } = await printed(inFull, `lineage show ${id}`);
    assert.deepEqual([attempts.length, environment["A"]], [1, "b"]);
    await printed(lineage.lineageJob.array(), "lineage ls");
    const failing = { name: "fit", inputs: [], outputs: ["/fit"], job: shellJob("exit 3") };
    await assert.rejects(api.client.jobs.run(failing));
    const { failures } = await printed(failureList, "lineage ls --failed");
    assert.deepEqual(
      failures.map(({ name, exitCode }) => [name, exitCode]),
      [["fit", 3]],
    );
    await printed(lineage.manifestPage.shape.files, `lineage show --files ${id}`);
    await printed(lineage.lineageGraph, "lineage graph /out");
    await printed(lineage.recoverResult, "lineage recover /out");
    await printed(lineage.affectedJobs, `lineage rm ${id} --cascade`);
  });

  it("describes the end of an output that has to be computed first", async () => {
    await api.client.writeFile("/words", Buffer.from("b\na\n"));
    await printed(z.unknown(), "run --record-only --in /words --out /late -- sort -o {out} {in}");
    const tail = await printed(z.unknown(), "fs cat --tail 2 /late");
    assert.deepEqual(tail, { path: "/late", offset: 2, size: 4, base64: btoa("b\n") });
  });

  it("describes conflicts, write-back and a worker that leaves", async () => {
    await mkdir(local("ufs"));
    await writeFile(local("ufs", "f"), "base");
    await api.client.mounts.add("/d", `file://${local("ufs")}`);
    const handle = await api.client.open("/d/f", "a");
    await handle.write(undefined, Buffer.from("+ours"));
    await writeFile(local("ufs", "f"), "theirs");
    await handle.close();
    await eventually("a conflict", async () => (await api.client.writeback.conflicts()).length > 0);
    await printed(writeback.conflictPage.shape.conflicts, "writeback conflicts");
    await printed(writeback.affected, "writeback retry --all");

    await printed(clusters.workerDetail, "workers drain 1 --cancel");
    await api.cluster.workers[0]!.kill();
    await api.client.setAttributes("/d/f", { mode: 0o600 });
    await printed(writeback.writebackPage.shape.operations, "writeback ls");
    const isLost = async () => (await api.client.replicas.workers())[0]!.state === "lost";
    await eventually("the worker to be lost", isLost);
    await printed(clusters.workerDetail.array(), "workers ls");
    await printed(clusters.forgottenWorker, "workers forget 1 --force");
  });
});
