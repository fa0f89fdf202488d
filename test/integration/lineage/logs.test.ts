/** The live output and the logs of jobs, on a cluster of real processes. */
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { mkdtemp, readdir, readFile, rm, stat, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { logEntry } from "../../../src/api/schemas/job-logs.ts";
import { WeirClient } from "../../../src/client/client.ts";
import type { LogEntry } from "../../../src/client/lineage/logs/job-logs.ts";
import type { LineageId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { logsDirectory } from "../../../src/lib/reserved-names.ts";
import type { Job } from "../../../src/rpc/protocol/lineage/jobs.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { shellJob } from "../../support/shell-job.ts";
import { weir, weirIn } from "../support/weir-command.ts";

describe("The output of jobs", function () {
  this.timeout(90_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-logs-"));
    cluster = await LocalCluster.start({ directory, masters: 3, workers: 1 });
    client = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
  });
  after(async () => {
    await client.close();
    await cluster.close();
    await rm(directory, { recursive: true, force: true });
  });

  const cli = (...args: string[]) => weir(cluster.configPath, ...args);
  const touch = ': >"$WEIR_OUT_0"';
  const waitFor = (gate: string) => `until [ -e ${join(directory, gate)} ]; do sleep 0.05; done`;
  const open = (gate: string) => writeFile(join(directory, gate), "");
  const record = (
    name: string,
    script: string,
    changes: Partial<Job> = {},
    inputs: string[] = [],
  ) => {
    const job = shellJob(`${script}; ${touch}`, { captureStdout: false, ...changes });
    return client.lineages.record({ name, inputs, outputs: [`/${name}`], job });
  };
  const fileOf = async (id: LineageId) =>
    join(directory, "root", (await client.lineages.get(id)).attempts.at(-1)!.logPath!);
  /** Starts a command, whose standard output and error collect in `text`. */
  const start = (...args: string[]) => {
    const write = (data: string | Uint8Array, done?: () => void) => {
      command.text += data.toString();
      done?.();
    };
    const streams = args[0] === "lineage" ? { stdout: { write } } : { stderr: { write } };
    const command = { text: "", ended: weirIn(streams, [...args, "--config", cluster.configPath]) };
    return command;
  };

  it("is shown while Python runs, with the names of upstream jobs too [needs: programs]", async () => {
    const wait = `while not os.path.exists("${directory}/python"): time.sleep(0.05)`;
    await record("prepare", `python3 -c 'import os, time\nprint("loading")\n${wait}'`);
    await record("train", "printf 'no newline' >&2", {}, ["/prepare"]);
    const run = start("run", "--job", "train");
    await eventually("the first line", () => run.text === "prepare | loading\n");
    await open("python");
    assert.equal((await run.ended).status, 0);
    assert.equal(run.text, "prepare | loading\ntrain | no newline\n");
  });

  it("is shown by apply and repro, unless they are quiet", async () => {
    const file = join(directory, "pipeline.yaml");
    const job = (name: string) => ({ run: `echo \${params.word}; ${touch}`, out: `/${name}` });
    const jobs = { one: job("one"), two: { ...job("two"), in: "/one" } };
    await writeFile(file, JSON.stringify({ params: { word: "a" }, jobs }));
    assert.equal((await cli("lineage", "apply", file, "--run")).stderr, "one | a\ntwo | a\n");
    const repro = (...args: string[]) => cli("repro", "--file", file, "--param", ...args);
    assert.equal((await repro("word=b")).stderr, "one | b\ntwo | b\n");
    assert.equal((await repro("word=c", "--quiet")).stderr, "");
    assert.equal((await cli("lineage", "logs", "two")).stdout, "c\n");
  });

  it("is JSON on standard error with --json, and omits a captured standard output", async () => {
    const job = ["--out", "/captured", "--stdout", "--shell", "echo data; echo note >&2"];
    const { stdout, stderr } = await cli("run", "--json", ...job);
    const { label, stream, text, timeMs } = logEntry.parse(
      (JSON.parse(stderr) as { output: unknown }).output,
    );
    assert.deepEqual([label, stream, text], ["/captured", "stderr", "note\n"]);
    const { attempts } = JSON.parse(stdout) as { attempts: { startedMs: number }[] };
    for (const time of [timeMs, attempts[0]!.startedMs]) assert(time > Date.UTC(2020, 0));
  });

  it("is quoted in failures without escape sequences, but never reaches the masters' disks", async () => {
    const marker = String.raw`printf '\033[2J%s\033]0;x\007\n' $((111111 * 111111)) >&2`;
    await record("broken", `${marker}; exit 3`);
    await record("idle", `${marker}; exit 0`);
    for (const name of ["broken", "idle"]) {
      const { stderr } = await cli("run", "--job", name);
      assert.match(
        stderr,
        /^\w+ \| 12345654321\n.*; its standard error ended with: 12345654321\n$/,
      );
    }
    for (const { name } of cluster.masters) {
      const entries = await readdir(join(directory, name), {
        recursive: true,
        withFileTypes: true,
      });
      for (const entry of entries.filter((each) => each.isFile())) {
        const path = join(entry.parentPath, entry.name);
        assert(!(await readFile(path).catch(() => "")).includes("12345654321"), path);
      }
    }
  });

  it("is bounded, and does not wait for a follower", async () => {
    const id = await record(
      "flood",
      `echo start; ${waitFor("flood")}; yes $(seq 99) | head -c 1G; echo; echo end`,
    );
    const running = client.lineages.run(id);
    const follower = client.jobLogs.read(id, { follow: true });
    assert.equal(((await follower.next()).value as LogEntry).text, "start\n");
    await open("flood");
    await running;
    let [size, last] = [0, ""];
    for await (const { text, skippedBytes = 0 } of follower) {
      [size, last] = [size + skippedBytes + text.length, text];
    }
    assert.equal(size, 2 ** 30 + 5);
    assert.match(last, /end\n$/);
    assert((await stat(await fileOf(id))).size < 5 * 2 ** 20);
  });

  it("outlives the workers in a private file, and is removed with its job", async () => {
    const [kept, lost] = [
      await record("kept", "echo done"),
      await record("lost", `echo begun; ${waitFor("lost")}`),
    ];
    await client.lineages.run(kept);
    const follower = start("lineage", "logs", "lost", "-f");
    const running = client.lineages.run(lost);
    await eventually("a copy of the unfinished log", async () => existsSync(await fileOf(lost)));
    const [first] = (await client.lineages.get(lost)).attempts;
    await cluster.replaceWorkers();
    await open("lost");
    await running;
    assert.equal((await follower.ended).status, 0);
    assert.equal(follower.text, "begun\nbegun\n");
    assert.equal(
      (await cli("lineage", "logs", "lost", "--attempt", `${first!.epoch}`)).stdout,
      "begun\n",
    );
    assert.equal((await cli("lineage", "logs", "kept")).stdout, "done\n");
    const file = await fileOf(lost);
    assert.equal((await stat(file)).mode & 0o777, 0o600);
    assert.equal((await stat(join(directory, "root", logsDirectory))).mode & 0o777, 0o700);
    await client.lineages.delete(lost, { cascade: true });
    await eventually("the log is deleted", () => !existsSync(file));
  });

  it("is removed with an attempt that leaves the history", async () => {
    const id = await record("again", "echo no; exit 1");
    const fail = () => assert.rejects(client.lineages.run(id), { code: "JobFailed" });
    await fail();
    const first = await fileOf(id);
    for (let i = 0; i < 7; i++) await fail();
    assert(existsSync(first));
    await fail();
    await eventually("the oldest log is deleted", () => !existsSync(first));
  });

  it("continues at a new leader without gaps or repetitions", async () => {
    await record("early", "echo 0");
    await record("long", `echo 1; ${waitFor("leader")}; echo 2`, {}, ["/early"]);
    await record("late", "echo 3", {}, ["/long"]);
    const run = start("run", "--job", "late");
    await eventually("the first lines", () => run.text.includes("long | 1"));
    await client.lineages.recoveries();
    await cluster.masters[client.masters.each.indexOf(client.masters.leader)]!.kill();
    await open("leader");
    assert.equal((await run.ended).status, 0);
    assert.equal(run.text, "early | 0\nlong | 1\nlong | 2\nlate | 3\n");
  });
});
