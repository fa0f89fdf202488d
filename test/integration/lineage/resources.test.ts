/** GPUs and packages of jobs on real workers. Device nodes of /dev/zero stand in for the GPUs. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync } from "node:fs";
import { chmod, mkdir, mkdtemp, readFile, rename, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { packagesOf } from "../../../src/rpc/protocol/lineage/job-runtime.ts";
import type { Job } from "../../../src/rpc/protocol/lineage/jobs.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { writeFiles } from "../../support/local-files.ts";
import { shellJob } from "../../support/shell-job.ts";
import { weirIn } from "../support/weir-command.ts";

describe("a job's resources [needs: root]", function () {
  this.timeout(120_000);
  let cluster: LocalCluster, client: WeirClient, directory: string;
  let count = 0;
  const read = (path: string) => text(client.readFile(path));
  const weir = (words: string, ...rest: string[]) =>
    weirIn({ cwd: join(directory, "project") }, [
      ...words.split(" "),
      ...["-c", cluster.configPath, ...rest],
    ]);

  async function outputOf(script: string, changes: Partial<Job>, uid?: number) {
    const { lineages } = uid === undefined ? client : client.as({ uid, gid: uid, groups: [] });
    const [output, job] = [`/out-${count++}`, shellJob(script, changes)];
    const id = await lineages.record({ inputs: [], outputs: [output], job });
    await lineages.run(id);
    return { id, output: await read(output) };
  }

  /** Starts a job that keeps its GPUs until `end` is called. Resolves when the job has them. */
  async function hold(gpus: number) {
    const note = join(directory, `note-${count++}`);
    const script = `echo $CUDA_VISIBLE_DEVICES >"$0.new"; mv "$0.new" "$0"; while [ -e "$0" ]; do sleep 0.1; done`;
    const done = outputOf("", { gpus, shell: false, argv: ["sh", "-c", script, note] });
    await Promise.race([eventually("the job", () => existsSync(note), 60_000), done]);
    const ids = (await readFile(note, "utf8")).trim().split(",");
    return { ids, end: () => rm(note).then(() => done) };
  }

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-resources-"));
    await chmod(directory, 0o755);
    await mkdir(join(directory, "project"));
    for (const name of ["gpu0", "gpu1", "gpu2", "gpuctl"])
      execFileSync("mknod", ["--mode=600", join(directory, name), "c", "1", "5"]);
    // Two workers share the GPUs, the last of which has no device node.
    const gpus = [0, 1, 2, 3].map((i) => ({ id: `GPU-${i}`, device: join(directory, `gpu${i}`) }));
    const jobGpuControlDevices = [join(directory, "gpuctl"), "/dev/absent"];
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 3,
      startTimeoutMs: 100_000,
      overrides: { worker: { jobSlots: 8, jobGpus: [], jobGpuControlDevices } },
      environmentOf: (name) =>
        name === "worker-1" ? {} : { WEIR_WORKER_JOB_GPUS: JSON.stringify(gpus) },
    });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    await client.setAttributes("/", { mode: 0o1777 });
  });
  after(async () => {
    await client.close();
    await cluster.close();
    await rm(directory, { recursive: true, force: true });
  });

  it("are distinct GPUs, for which further jobs wait without an attempt", async () => {
    const [one, two] = [await hold(1), await hold(2)];
    assert.deepEqual([...one.ids, ...two.ids].sort(), ["GPU-0", "GPU-1", "GPU-2"]);
    const job = shellJob("echo $CUDA_VISIBLE_DEVICES", { gpus: 2 });
    const id = await client.lineages.record({ inputs: [], outputs: ["/waiting"], job });
    const waiting = client.lineages.run(id);
    const isQueued = async () => (await client.lineages.conditions([id])).get(id) === "queued";
    await eventually("the job to be queued", isQueued);
    await one.end();
    assert.equal((await outputOf('echo "[$CUDA_VISIBLE_DEVICES]"', {})).output, "[]\n");
    assert.deepEqual((await client.lineages.get(id)).attempts, []);
    await two.end();
    assert.equal((await waiting).attempts.length, 1);
    assert.equal(await read("/waiting"), "GPU-0,GPU-1\n");
  });

  it("go to jobs in turn among the workers of a host, and a waiting job says why", async () => {
    const first = await hold(2);
    const submit = async (gpus: number, reason: RegExp) => {
      const job = shellJob(`echo ${gpus} >>${directory}/order`, { gpus });
      const id = await client.lineages.record({ inputs: [], outputs: [`/turn-${gpus}`], job });
      const done = client.lineages.run(id);
      const shown = await eventually("the job to wait or start", async () => {
        const { stdout } = await weir(`lineage show ${id}`);
        return /^waits for .*GPU|^ATTEMPT/m.test(stdout) ? stdout : undefined;
      });
      assert.match(shown, /^state +queued$/m);
      assert.match(shown, reason);
      return { done };
    };
    const jobs = [];
    try {
      jobs.push(await submit(3, /^waits for +3 free GPUs on one worker$/m));
      jobs.push(await submit(1, /^waits for +1 free GPU on one worker, after earlier jobs$/m));
    } finally {
      await first.end();
    }
    await Promise.all(jobs.map(({ done }) => done));
    assert.equal(await readFile(join(directory, "order"), "utf8"), "3\n1\n");
  });

  it("are not held for a waiting job that was replaced or deleted", async () => {
    const first = await hold(1);
    const definition = (gpus: number) => ({
      inputs: [],
      outputs: ["/greedy"],
      job: shellJob("true", { gpus }),
    });
    for (const isDeleted of [true, false]) {
      const { id } = await client.jobs.submit(definition(3));
      const ended = assert.rejects(client.lineages.run(id), { code: "NotFound" });
      const isQueued = async () => (await client.lineages.conditions([id])).get(id) === "queued";
      await eventually("the job to be queued", isQueued);
      if (isDeleted) await client.lineages.delete(id);
      await client.jobs.run(definition(isDeleted ? 1 : 2));
      await ended;
    }
    await first.end();
  });

  it("are the only GPUs in the sandbox", async () => {
    const first = await hold(1);
    const script = "echo $CUDA_VISIBLE_DEVICES /dev/gpu*; cat /dev/gpu* 2>&- | head -c 3 | wc -c";
    const environment = { CUDA_VISIBLE_DEVICES: "GPU-0" };
    const { output } = await outputOf(script, { gpus: 2, environment }, 15_001);
    assert.equal(output, "GPU-1,GPU-2 /dev/gpu1 /dev/gpu2 /dev/gpuctl\n3\n");
    assert.equal((await outputOf("echo /dev/gpu*", {}, 15_001)).output, "/dev/gpu*\n");
    await first.end();
  });

  it("are part of the definition, but are not needed to copy an earlier result", async () => {
    const run = (gpus: number) =>
      weir(
        `run --name fit --gpus ${gpus} --out /fit --stdout`,
        "--",
        "printenv",
        "CUDA_VISIBLE_DEVICES",
      );
    await run(1);
    const first = await client.jobs.resolve("fit");
    await run(2);
    assert.equal(await read("/fit"), "GPU-0,GPU-1\n");
    assert.match((await weir("lineage show fit")).stdout, /^gpus +2$/m);
    assert.match((await weir("lineage diff fit")).stdout, /^gpus +1 +2$/m);
    const all = await hold(3);
    await client.runs.checkout(first);
    assert.equal(await read("/fit"), "GPU-0\n");
    await run(2);
    assert.equal(await read("/fit"), "GPU-0,GPU-1\n");
    await all.end();
  });

  it("are refused with the reason if no worker has them", async () => {
    for (const [option, reason] of [
      ["--gpus=4", /needs 4 GPUs, and no available worker has more than 3/],
      ["--gpus=0.5", /whole number of GPUs/],
      ["--partition=gpu", /needs a worker with Slurm/],
      ["--partition=a,b", /expected one name/],
      ["--image=python:3", /needs a worker with Kubernetes/],
      ["--image=-x", /expected a reference/],
    ] as const) {
      const { status, stderr } = await weir(`run ${option} --out /refused --stdout`, "--", "true");
      assert.notEqual(status, 0);
      assert.match(stderr, reason);
      assert.doesNotMatch(stderr, /its job failed|fetches its log/);
    }
    const job = shellJob("true", { gpus: 4 });
    const id = await client.lineages.record({ inputs: [], outputs: ["/refused"], job });
    await assert.rejects(client.lineages.run(id), { message: /Hint: ask for fewer with --gpus/ });
    assert.deepEqual((await client.lineages.get(id)).attempts, []);
  });

  it("are waited for while their workers are down, even by a master that has just started", async () => {
    const [master, down] = [cluster.masters[0]!, cluster.workers.slice(1)];
    await master.stop();
    for (const worker of down) worker.pause();
    const job = shellJob("echo back", { gpus: 1 });
    let done: Promise<unknown>;
    try {
      master.start();
      await master.ready(100_000);
      await outputOf("true", {});
      const id = await client.lineages.record({ inputs: [], outputs: ["/patient"], job });
      done = client.lineages.run(id);
      const isWaiting = async () => (await client.lineages.waitOf(id))?.endsWith("to come back");
      await Promise.race([eventually("the job to wait", isWaiting), done]);
    } finally {
      for (const worker of down) worker.resume();
    }
    await done;
    assert.equal(await read("/patient"), "back\n");
  });

  it("include the packages, whose changes repro reports without running the job", async () => {
    const venv = join(directory, "venv");
    const at = (name: string) => `lib/python3.15/site-packages/${name}.dist-info`;
    await writeFiles(venv, {
      [`${at("NumPy-2.1.0")}/RECORD`]: "",
      [`${at("six-1.16")}/RECORD`]: "",
    });
    await weir(`run --name env --env VIRTUAL_ENV=${venv} --out /env --stdout`, "--", "date");
    const shown = (await weir("lineage show env")).stdout;
    assert.match(shown, /^packages +numpy 2.1.0, python 3.15, six 1.16$/m);
    assert.equal((await weir("repro /env")).stderr, "");

    await rename(join(venv, at("NumPy-2.1.0")), join(venv, at("numpy-2.2.0")));
    await rename(join(venv, at("six-1.16")), join(venv, at("tqdm-4.0")));
    for (const command of ["repro /env --dry-run", "repro /env"]) {
      const { stdout, stderr } = await weir(command);
      assert.match(stdout, /^0 jobs (stale|ran), 1 up to date/);
      assert.match(stderr, /"env" .*: numpy 2.1.0 -> 2.2.0, six 1.16 removed, tqdm 4.0 added\./);
    }
    const first = await client.jobs.resolve("env");
    await weir("lineage invalidate env");
    assert.equal((await weir("repro /env")).stderr, "");
    assert.match((await weir("lineage diff env")).stdout, /^numpy +2.1.0 +2.2.0$/m);
    await client.runs.checkout(first);
    assert.match((await weir("repro /env")).stderr, /numpy 2.1.0 -> 2.2.0/);
    await rm(venv, { recursive: true });
    assert.match((await weir("repro /env")).stderr, /is missing on worker/);
  });

  it("include the packages of a Python outside an environment, and of its user", async () => {
    const system = join(directory, "system");
    const at = (name: string) => join(system, `home/.local/lib/python3.15/site-packages/${name}`);
    await writeFiles(system, {
      "bin/python3.15": "#!/bin/sh\n",
      "lib/python3.14/site-packages/other-1.dist-info": "",
      "lib/python3/dist-packages/six-1.16.egg-info": "",
      "local/lib/python3.15/dist-packages/numpy-2.0.dist-info": "",
      "home/.local/lib/python3.15/site-packages/numpy-2.1.dist-info": "",
    });
    await chmod(join(system, "bin/python3.15"), 0o755);
    await symlink("python3.15", join(system, "bin/python3"));
    const variables = `--env PATH=${system}/bin:/bin --env HOME=${system}/home`;
    await weir(`run --name system ${variables} --out /system --stdout`, "--", "python3");
    const shown = (await weir("lineage show system")).stdout;
    assert.match(shown, /^packages +numpy 2.1, python 3.15, six 1.16$/m);
    await rm(at("numpy-2.1.dist-info"));
    assert.match((await weir("repro /system")).stderr, /"system" .*: numpy 2.1 -> 2.0\./);

    const runtimeOf = async (script: string) =>
      (await client.lineages.get((await outputOf(script, {}, 15_001)).id)).runtime;
    const { output } = await outputOf("/usr/bin/python3 -V | cut -d' ' -f2 | cut -d. -f1,2", {});
    const found = await runtimeOf("/usr/bin/python3 -V");
    assert.equal(packagesOf(found)["python"], output.trim());
    assert.equal(await runtimeOf("true"), undefined);
  });

  it("include only the packages that the job's user can see", async () => {
    const [own, other] = [join(directory, "own"), join(directory, "other")];
    await writeFiles(own, { "pyvenv.cfg": "", "lib/python3.15/site-packages/a-1.dist-info": "" });
    await mkdir(other);
    await writeFile(join(other, "secret-1-0.json"), "");
    await symlink(other, join(own, "conda-meta"));
    execFileSync("chown", ["-R", "15001", own]);
    const packagesFor = async (uid: number) => {
      const { id } = await outputOf("true", { environment: { VIRTUAL_ENV: own } }, uid);
      return (await client.lineages.get(id)).runtime?.packages;
    };
    assert.equal(await packagesFor(15_001), '{"a":"1","python":"3.15"}');
    assert.equal(await packagesFor(15_002), undefined);
  });
});
