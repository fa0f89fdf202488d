/** Checkpoint directories and the files of failed runs, on a cluster of real processes. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync } from "node:fs";
import { chmod, mkdtemp, readdir, readFile, readlink, rm, stat, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import type { FailedRunInfo } from "../../../src/api/schemas/failed-runs.ts";
import { WeirClient } from "../../../src/client/client.ts";
import type { Config } from "../../../src/lib/config/config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { logsDirectory } from "../../../src/lib/reserved-names.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { GuideShell } from "../../ecosystem/guide-shell.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { followSection } from "../../support/page-commands.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { shellJob } from "../../support/shell-job.ts";
import { configOfUser } from "../../support/users.ts";
import { newBucket } from "../../versions/versioned-bucket.ts";
import { weir, weirIn, weirJson } from "../support/weir-command.ts";

let directory: string;
let cluster: LocalCluster;
let client: WeirClient;

const connect = (config: Config) => WeirClient.connect({ config, logger: silentLogger, name: "t" });
const cli = (...args: string[]) => weir(cluster.configPath, ...args);
const runArguments = (name: string, script: string, ...options: string[]) => [
  ...["run", "--name", name, "--out", `/${name}`, ...options],
  ...["--shell", `D=$WEIR_CHECKPOINT_DIR; ${script}`],
];
const run = (...args: Parameters<typeof runArguments>) => cli(...runArguments(...args));
const failure = (name: string, ...options: string[]) =>
  weirJson<FailedRunInfo>(cluster.configPath, "lineage", "show", name, "--failed", ...options);
const pathsOf = ({ files }: FailedRunInfo) => files.map(({ path }) => path);
const logged = (name: string, pattern: RegExp) =>
  eventually(
    String(pattern),
    async () => pattern.test((await cli("lineage", "logs", name)).stdout),
    // A first checkpoint is saved after 30 s.
    70_000,
  );
const stored = async (pattern: RegExp) =>
  (await readdir(join(directory, "root", logsDirectory))).filter((name) => pattern.test(name));
/** Waits for a file, or for the end of the tests, since a killed worker cannot end its jobs. */
const waitFor = (gate: string) =>
  `until [ -e ${directory}/${gate} ]; do [ -d ${directory} ] || exit; sleep 0.1; done`;
const open = (gate: string) => writeFile(join(directory, gate), "");

function useCluster(settings: () => object | Promise<object>): void {
  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-saved-"));
    await chmod(directory, 0o755);
    const overrides = { master: { workerTimeoutMs: 5000, ...(await settings()) } };
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, overrides });
    client = await connect(cluster.config);
    await client.setAttributes("/", { mode: 0o1777 });
  });
  after(async () => {
    await client.close();
    await cluster.close();
    await rm(directory, { recursive: true, force: true });
  });
}

describe("The files that jobs save", function () {
  this.timeout(180_000);
  useCluster(() => ({ failedRunBytes: "4MiB", checkpointDirBytes: "8MiB" }));
  // A later test would lose the outputs with its workers. Their jobs would then be run again, wait for
  // gates that never open, and occupy all job slots.
  afterEach(async () => {
    const { status, stderr } = await cli("fs", "persist", "--wait", "/");
    assert.equal(status, 0, stderr);
  });

  it("let a job resume after the loss of its worker, and go when it succeeds", async () => {
    const script = `
      if [ -e $D/last ]; then cd $D; { cat last; find . | sort; stat -c '%a %Y' e/2; } >{out}; exit; fi
      mkdir $D/e; echo one >$D/e/1; echo same >$D/config; ${waitFor("second")}
      echo two >$D/e/2; echo x >$D/e/mark; chmod 750 $D/e/2; touch -d @1000000000 $D/e/2; ln -s $D/e/2 $D/last; rm $D/e/1
      ${waitFor("never")}`;
    const running = run("lost", script, "--resumable");
    await logged("lost", /weir: saved the checkpoint \(2 files/);
    const first = await stored(/checkpoint-\d/);
    await open("second");
    await logged("lost", /(saved the checkpoint[^]*){2}/);
    await eventually("one object is replaced", async () => {
      const now = await stored(/checkpoint-\d/);
      return now.length === 3 && now.filter((name) => first.includes(name)).length === 1;
    });
    await cluster.replaceWorkers();
    assert.match((await running).stderr, /weir: restored the checkpoint \(3 files, 11 B/);
    const listing = ".\n./config\n./e\n./e/2\n./e/mark\n./last\n";
    assert.equal(await text(client.readFile("/lost")), `two\n${listing}750 1000000000\n`);
    await eventually("they are deleted", async () => (await stored(/checkpoint/)).length === 0);
  });

  it("include what a job writes when its worker is stopped", async () => {
    const script = `[ ! -e $D/last ] || exec cp $D/last {out}
      trap 'echo final >$D/last; exit 0' TERM; echo ready; ${waitFor("never")}`;
    const running = run("stopped", script, "--resumable");
    await logged("stopped", /ready/);
    await cluster.workers[0]!.stop();
    await cluster.replaceWorkers();
    assert.equal((await running).status, 0);
    assert.equal(await text(client.readFile("/stopped")), "final\n");
  });

  it("never include a checkpoint file that the job was writing", async () => {
    const script = `[ ! -e $D/model ] || exec cp $D/model {out}
      echo first >$D/model; sleep 2; echo whole >$D/model; ${waitFor("tear")}
      exec 3>$D/model; printf torn >&3; echo other >$D/other; sleep 7; kill -9 $$`;
    const running = run("torn", script, "--resumable");
    await logged("torn", /saved the checkpoint/);
    await open("tear");
    const { status, stderr } = await running;
    assert.equal(status, 0);
    assert.match(stderr, /not saving the checkpoint: the job has not finished writing "model"/);
    assert.equal(await text(client.readFile("/torn")), "whole\n");
  });

  it("include the checkpoints of a job that never pauses, beside an open log", async () => {
    const script = `[ ! -e $D/step ] || exec ls $D >{out}
      exec 3>$D/log; until [ -e ${directory}/enough ]; do
        echo x >&3; date +%N >$D/.new; mv $D/.new $D/step; sleep 0.2; done; kill -9 $$`;
    const running = run("restless", script, "--resumable");
    await logged("restless", /saved the checkpoint/);
    await open("enough");
    assert.equal((await running).status, 0);
    assert.equal(await text(client.readFile("/restless")), "log\nstep\n");
  });

  it("include the logs that a job keeps open, which delay no checkpoint", async () => {
    // Each attempt replaces the checkpoint, and adds to the logs of the one before.
    const script = `cd $D; [ ! -e model-2 ] || exec grep -r . >{out}
      exec 3>>train.log 4>>metrics.csv 5>events.out.tfevents.$$
      [ -e model-1 ] && n=2 || n=1
      echo $n >&3; printf "$n\\nhalf a row" >&4; printf $n >&5
      rm -f model-*; echo $n >model-$n; ${waitFor("never")}`;
    const running = run("logging", script, "--resumable");
    await logged("logging", /saved the checkpoint \(4 files/);
    await cluster.replaceWorkers();
    await logged("logging", /restored the checkpoint[^]*saved the checkpoint \(5 files/);
    // If the worker dies while it deletes the first set, only the sweep for leftovers finishes that.
    await eventually("one set is left", async () => (await stored(/checkpoint\./)).length === 1);
    await cluster.replaceWorkers();
    assert.doesNotMatch((await running).stderr, /waiting to save/);
    const lines = (await text(client.readFile("/logging"))).replaceAll(/\.out.*:/g, ":");
    assert.equal(
      lines.trim().split("\n").sort().join(" "),
      "events:1 events:2 metrics.csv:1 metrics.csv:2 model-2:2 train.log:1 train.log:2",
    );
    await eventually("they are deleted", async () => (await stored(/checkpoint/)).length === 0);
  });

  it("reach a repeated run only if its definition and inputs are the same", async () => {
    const script = `echo x >>$D/count; echo "attempt $(wc -l <$D/count)"; exit 1`;
    const attempt = async (...options: string[]) => {
      const { stderr } = await run("again", script, "--resumable", "--in", "/data", ...options);
      return Number(/attempt (\d)/.exec(stderr)?.[1]);
    };
    await client.writeFile("/data", Buffer.from("a"));
    assert.deepEqual([await attempt(), await attempt(), await attempt("--env", "R=1")], [1, 2, 1]);
    await client.writeFile("/data", Buffer.from("b"));
    assert.equal(await attempt(), 1);
    await client.writeFile("/data", Buffer.from("a"));
    assert.equal(await attempt(), 3);
    assert.equal((await cli("lineage", "rm", "again", "--failed")).status, 0);
    assert.equal(await attempt(), 1);
    assert.equal((await cli("lineage", "rm", "again")).status, 0);
    assert.match((await cli("lineage", "logs", "again")).stderr, /Cannot find/);
    await eventually("they are deleted", async () => (await stored(/checkpoint/)).length === 0);
  });

  it("of a failed run are fetched by the command that its error names", async () => {
    await client.mkdir("/in");
    await client.writeFile("/in/a", Buffer.from("input"));
    assert.equal((await run("train", "echo old; echo good >{out}")).status, 0);
    const code = "echo broken; echo half >$WEIR_OUT_0; head -c 3000000 /dev/zero >dump";
    const more = "ln -s dump last; echo 3 >$WEIR_CHECKPOINT_DIR/epoch; echo t >$TMPDIR/t; exit 3";
    await writeFile(join(directory, "train.sh"), `${code}; echo in >$WEIR_OUT_1; ${more}`);
    const options = [
      "--resumable",
      "--in",
      "/in",
      "--out",
      "/in/b",
      "--config",
      cluster.configPath,
    ];
    const failed = await weirIn(
      { cwd: directory },
      runArguments("train", "sh train.sh", ...options),
    );
    assert.match(failed.stderr, /weir lineage show train --failed --save DIR/);
    assert.equal(await text(client.readFile("/train")), "good\n");
    await cluster.replaceWorkers();
    assert.match((await cli("lineage", "logs", "train")).stdout, /^broken\n/);
    const saved = join(directory, "saved");
    const found = await failure("train", "--save", saved);
    const paths = ["checkpoint/epoch", "home/t", "outputs/in/b", "outputs/train", "work/dump"];
    assert.deepEqual([found.exitCode, pathsOf(found)], [3, [...paths, "work/last"]]);
    assert.equal(await readFile(join(saved, "outputs/train"), "utf8"), "half\n");
    assert.equal((await stat(join(saved, "work/dump"))).size, 3_000_000);
    assert.equal(await readlink(join(saved, "work/last")), "dump");
    assert.match(await readFile(join(saved, "log.txt"), "utf8"), /^broken\n/);
    assert.equal((await run("train", "echo fixed; echo better >{out}")).status, 0);
    assert.equal((await cli("lineage", "logs", "train")).stdout, "fixed\n");
    assert.equal((await failure("train")).attempt, found.attempt);
  });

  it("are kept for a job without a name that omits its output", async () => {
    const { stderr } = await cli("run", "--out", "/none", "--shell", "echo hm; echo x >note");
    const [, id] = /weir lineage show (\d+) --failed/.exec(stderr)!;
    assert.deepEqual(pathsOf(await failure(id!)), ["work/note"]);
    assert.equal((await cli("lineage", "logs", id!)).stdout, "hm\n");
    assert.equal(await client.exists("/none"), false);
  });

  it("stay within their limits, and say so", async () => {
    const script = "truncate -s 1T huge $D/huge; echo x >small; exit 1";
    const { stderr } = await run("large", script, "--resumable");
    assert.match(
      stderr,
      /cannot save the checkpoint: it is larger than 8.* \(master.checkpointDir/,
    );
    const found = await failure("large");
    assert.deepEqual([pathsOf(found), found.omittedFiles], [["work/small"], 1]);
    assert.match((await cli("lineage", "show", "large")).stderr, /has only failed runs/);
  });

  it("work as the guide says", async () => {
    const shell = new GuideShell("lineage.md", cluster, {});
    const follow = (heading: string) =>
      followSection("guides/lineage.md", heading, (script) => shell.run(script));
    assert.match(await follow("Failures"), /^nan$/m);
    assert.match(await follow("Long jobs resume"), /^resumed after step 1$/m);
  });

  it("include what a sandboxed job writes when its worker is stopped [needs: root]", async () => {
    const ann = await connect(await configOfUser(cluster, { uid: 15_001 }));
    try {
      const script = `cd $WEIR_CHECKPOINT_DIR; [ ! -e last ] || exec cat last
        trap 'sleep 3; echo final >last; exit 1' TERM; echo ready >&2; sleep 100 & wait`;
      const job = shellJob(script, { resumable: true });
      const id = await ann.lineages.record({ inputs: [], outputs: ["/sandboxed"], job });
      const running = ann.lineages.run(id);
      await logged(String(id), /ready/);
      await cluster.workers[0]!.stop();
      await cluster.replaceWorkers();
      await running;
      assert.equal(await text(ann.readFile("/sandboxed")), "final\n");
    } finally {
      await ann.close();
    }
  });

  it("are private, and include nothing that the job could not read [needs: root]", async () => {
    const secret = join(directory, "secret");
    await writeFile(secret, "secret", { mode: 0o600 });
    const ann = await connect(await configOfUser(cluster, { uid: 15_001 }));
    const bob = await connect(await configOfUser(cluster, { uid: 15_002 }));
    try {
      const script = `for d in . $WEIR_CHECKPOINT_DIR; do ( cd $d; mkdir -p sub; echo x >>sub/own
        mkfifo fifo; ln -s ${secret} link; ln -s ${directory} up; ln -s ../.. out ); done
        echo "lines $(wc -l <$WEIR_CHECKPOINT_DIR/sub/own)" >&2; exit 1`;
      const job = shellJob(script, { resumable: true, captureStdout: false });
      const definition = { name: "private", inputs: [], outputs: ["/private"], job };
      await assert.rejects(ann.jobs.run(definition), /lines 1/);
      await assert.rejects(ann.jobs.run(definition), /lines 2/);
      const { files, lineage, epoch, place } = await ann.failedRuns.get("private");
      assert.deepEqual(
        files.map(({ path }) => path),
        ["checkpoint/sub/own", "work/sub/own"],
      );
      const notFound = { code: "NotFound" };
      for (const reference of ["private", lineage])
        await assert.rejects(bob.failedRuns.get(reference), notFound);
      await assert.rejects(text(bob.failedRuns.read(files[0]!)), notFound);
      await assert.rejects(bob.jobLogs.page({ lineage, epoch, offset: 0, place }), notFound);
      await assert.rejects(bob.failedRuns.remove(lineage), notFound);
      const limits = { deadlineMs: 5000, idempotent: true };
      await assert.rejects(
        bob.masters.call(masterApi.keepCheckpoint, { lineage, epoch, place }, limits),
      );
      await assert.rejects(bob.jobs.run(definition), /lines 1/);
      assert.equal((await client.failedRuns.get(lineage)).epoch, epoch);
      for (const name of await stored(/./))
        assert.equal((await stat(join(directory, "root", logsDirectory, name))).mode & 0o77, 0);
    } finally {
      await Promise.all([ann.close(), bob.close()]);
    }
  });
});

describe("The files of a failed run", function () {
  this.timeout(120_000);
  useCluster(() => ({ failedRunAgeMs: "15s", leftoverAgeMs: "1s" }));

  it("outlast the sweep for leftovers, and expire", async () => {
    await run("old", "echo log; echo a >file; echo b >$D/file; exit 1", "--resumable");
    const kept = await stored(/./);
    assert.equal(kept.length, 5);
    const object = kept.find((name) => name.includes("failure-"))!;
    const orphan = join(directory, "root", logsDirectory, `9${object}`);
    await writeFile(orphan, "");
    await eventually("a sweep", () => !existsSync(orphan));
    assert.deepEqual(await stored(/./), kept);
    await eventually("their expiry", async () => (await stored(/./)).length === 0, 60_000);
    assert.match((await cli("lineage", "show", "old", "--failed")).stderr, /failedRunAgeMs/);
  });
});

describe("Saved files in a bucket [needs: s3]", function () {
  this.timeout(240_000);
  useCluster(async () => {
    const { uri, options } = await newBucket(await s3Server(), { isVersioned: false });
    return { rootUri: uri, rootOptions: options };
  });

  it("are restored and fetched whole", async () => {
    // The files are renamed into place. One that was last seen open before a failure is not saved.
    const script = `[ ! -e $D/sum ] || { cd $D; sha256sum -c sum >{out}; exit; }
      head -c 40000000 /dev/urandom >model; sha256sum model >sum; mv model sum $D; exit 1`;
    await run("bucket", script, "--resumable");
    const saved = join(directory, "saved");
    assert.deepEqual(pathsOf(await failure("bucket", "--save", saved)), [
      "checkpoint/model",
      "checkpoint/sum",
    ]);
    execFileSync("sha256sum", ["-c", "sum"], { cwd: join(saved, "checkpoint") });
    assert.equal((await run("bucket", script, "--resumable")).status, 0);
    assert.equal(await text(client.readFile("/bucket")), "model: OK\n");
  });
});
