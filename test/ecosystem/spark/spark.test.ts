/** Real Spark, configured by the commands of docs/guides/spark.md. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtemp, readdir, rm } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { leaderOf } from "../../integration/support/kill-leader.ts";
import { eventually } from "../../support/eventually.ts";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import { type Host, LocalCluster } from "../../support/local-cluster.ts";
import { followSection } from "../../support/page-commands.ts";
import { GuideShell, runScript } from "../guide-shell.ts";
import { fetchHadoopAws, sparkEnvironment, startSpark } from "./standalone.ts";

/** Each worker has its own host name. Loopback addresses serve as names that need no DNS. */
const hostNames: Record<string, string> = { "worker-1": "127.0.0.2", "worker-2": "127.0.0.3" };

function hostOf(processName: string): Host | undefined {
  const name = hostNames[processName];
  if (name === undefined) return undefined;
  const command = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', name];
  return { address: "127.0.0.1", command };
}

describe("Spark [needs: maven] [needs: venv] [needs: programs] [needs: netns]", function () {
  this.timeout(600_000);
  let directory: string;
  let environment: Readonly<Record<string, string>>;
  let cluster: LocalCluster;
  let gateway: TestGateway;
  let shell: GuideShell;
  const cleanups: (() => Promise<void>)[] = [];

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-spark-"));
    cleanups.unshift(() => rm(directory, { recursive: true, force: true }));
    environment = await sparkEnvironment(join(directory, "spark"));
    const jar = runScript("hadoop-jar.sh");
    cluster = await LocalCluster.start({ directory, hostOf });
    cleanups.unshift(() => cluster.close());
    gateway = await startGateway(cluster);
    cleanups.unshift(gateway.stop);
    shell = new GuideShell("spark.md", cluster, { ...environment, WEIR_JAR: jar });
    fetchHadoopAws();
    await shell.follow("Get access");
    for (const heading of ["Configure Spark", "Add s3a://"]) {
      await followSection("guides/spark.md", heading, (script) =>
        shell.run(`export WEIR_CONFIG=spark/weir.yaml\n${script}`),
      );
    }
    await shell.follow("Run a job");
  });

  after(async () => {
    for (const cleanUp of cleanups) await cleanUp();
  });

  it("runs each task as NODE_LOCAL on the host that caches its file", async () => {
    await shell.run(`
      export WEIR_CLIENT_WRITE_REPLICAS=1 WEIR_CLIENT_PLACEMENT=round-robin
      weir fs cp -r /lake/sales /lake/spread
      mkdir events`);
    const hosts = Object.values(hostNames);
    const spark = await startSpark(directory, hosts, environment);
    const options = [
      spark.submitOptions,
      "--conf spark.jars.packages=",
      // A slow executor must not lose its tasks to the other one.
      "--conf spark.locality.wait=10min",
      "--conf spark.eventLog.enabled=true --conf spark.eventLog.dir=events",
      "--conf spark.eventLog.compress=false --conf spark.eventLog.rolling.enabled=false",
    ];
    const job = submit<Record<number, string>>("locality.py", ["weir:///lake/spread"], options);
    const files = await job.finally(spark.stop);

    const filter = 'map(select(.Event == "SparkListenerTaskEnd") | ."Task Info")';
    const log = await shell.run(`jq --slurp '${filter}' events/*`);
    const tasks = JSON.parse(log) as { Index: number; Host: string; Locality: string }[];
    assert.equal(tasks.length, 6);
    for (const task of tasks) {
      assert.equal(task.Locality, "NODE_LOCAL");
      assert.deepEqual([task.Host], await hostsThatCache(files[task.Index]!));
    }
    assert.deepEqual(new Set(tasks.map((task) => task.Host)), new Set(hosts));
  });

  it("writes and reads partitioned Parquet over weir:// and s3a:// while leaders die", async () => {
    let kills = 0;
    const killer = createServer((_, response) => {
      killLeaderAndReturnAtOnce().then(
        () => response.end(String(++kills)),
        (error: unknown) => response.writeHead(500, JSON.stringify(String(error))).end(),
      );
    });
    await once(killer.listen(0, "127.0.0.1"), "listening");
    const killUrl = `http://127.0.0.1:${(killer.address() as AddressInfo).port}`;
    // In local mode, Spark does not retry tasks. Any error that reaches it fails the job.
    const job = submit("failover.py", [killUrl, "weir:///lake/hadoop", "s3a://lake/s3"]);
    const results = await job.finally(() => killer.close());

    const rows = [0, 1, 2].map((part) => [part, 20_000, 599_970_000 + 20_000 * part]);
    assert.deepEqual(results, [rows, rows]);
    assert.equal(kills, 4);
    await Promise.all(cluster.masters.map((master) => master.ready()));
    for (const table of ["hadoop", "s3"]) {
      await shell.run(`weir fs persist --wait /lake/${table}`);
      await eventually(`the UFS to hold only the committed output in "${table}"`, async () => {
        const names = await readdir(join(directory, "root/lake", table));
        assert.deepEqual(names.sort(), ["_SUCCESS", "part=0", "part=1", "part=2"]);
        return true;
      });
    }
  });

  /** Runs a job from this folder, and parses the last line of its output as JSON. */
  async function submit<T>(job: string, args: string[], options: string[] = []): Promise<T> {
    const words = [...options, `'${join(import.meta.dirname, job)}'`, ...args];
    const output = await shell.run(`spark-submit --properties-file spark.conf ${words.join(" ")}`);
    return JSON.parse(output.trim().split("\n").at(-1)!) as T;
  }

  async function hostsThatCache(uri: string): Promise<string[]> {
    const response = await gateway.fetch(`/api/v1/files/locations?path=${new URL(uri).pathname}`);
    const { workers } = (await response.json()) as { workers: { host: string }[] };
    return workers.map(({ host }) => host);
  }

  /** Kills and restarts the leader, without waiting for the election. */
  async function killLeaderAndReturnAtOnce(): Promise<void> {
    await Promise.all(cluster.masters.map((master) => master.ready()));
    const leader = await eventually("a leader", () => leaderOf(cluster));
    await leader.kill();
    leader.start();
  }
});
