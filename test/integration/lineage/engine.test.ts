/** A cluster of real processes whose jobs run on a real Slurm. */
import assert from "node:assert/strict";
import { chmod, mkdir, rm } from "node:fs/promises";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { type LocalCluster, withCluster } from "../../support/local-cluster.ts";
import { SlurmCluster } from "../../support/servers/slurm-cluster.ts";
import { shellJob } from "../../support/shell-job.ts";
import { withTempDir } from "../../support/temp-dir.ts";

const job = { argv: ["sort", "{in}"], environment: {}, timeoutMs: 60_000, captureStdout: true };

async function withClient(
  { config }: LocalCluster,
  use: (client: WeirClient) => Promise<void>,
): Promise<void> {
  const client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
  await use(client).finally(() => client.close());
}

describe("A cluster with an engine [needs: slurm] [needs: root]", function () {
  this.timeout(120_000);
  let slurm: SlurmCluster;
  before(async () => {
    slurm = await SlurmCluster.start();
  });
  after(() => slurm.stop());

  it("recomputes a lost output on the engine, runs jobs on directories, and resumes one", () =>
    withTempDir(async (directory) => {
      const own = join(directory, "worker-1");
      await mkdir(own);
      for (const path of [directory, own]) await chmod(path, 0o711);
      const engine = {
        kind: "slurm",
        configFile: slurm.configFile,
        options: ["--partition=main"],
        partitions: ["long"],
      };
      const overrides = {
        worker: { engine, jobUser: "nobody", jobNetwork: true },
      };
      await withCluster({ directory, masters: 1, workers: 1, overrides }, async (cluster) => {
        await withClient(cluster, async (client) => {
          await client.writeFile("/in", Buffer.from("b\na\n"), { writeType: "CACHE_THROUGH" });
          await client.lineages.record({ inputs: ["/in"], outputs: ["/sorted"], job });
          // An output that another job reads is not persisted automatically.
          await client.lineages.record({ inputs: ["/sorted"], outputs: ["/later"], job });
          assert.equal(await text(client.readFile("/sorted")), "a\nb\n");
        });

        const worker = cluster.workers[0]!;
        await worker.kill();
        await rm(join(own, "mem"), { recursive: true });
        worker.start();
        await worker.ready();

        // Use a new client that has nothing cached.
        await withClient(cluster, async (client) => {
          assert.equal(await text(client.readFile("/sorted")), "a\nb\n");
        });
        const jobs = await slurm.ask("squeue", "--noheader", "--states=all", "--format=%u %T");
        assert.equal(jobs, "nobody COMPLETED\nnobody COMPLETED");

        await withClient(cluster, async (client) => {
          const copy = { ...job, argv: ["cp", "-r", "{in}", "{out}"], captureStdout: false };
          for (const [input, output] of [
            ["/i*", "/one/"],
            ["/one", "/two/"],
          ] as const) {
            const files = { inputs: [input], outputs: [output] };
            await client.lineages.run(await client.lineages.record({ ...files, job: copy }));
          }
          assert.equal(await text(client.readFile("/two/one/in")), "b\na\n");
        });

        await withClient(cluster, async (client) => {
          const script = `cd "$WEIR_CHECKPOINT_DIR"; [ ! -e step ] || exec cat step
            trap 'echo preempted >step; exit 1' TERM; echo ready >&2; sleep 60 & wait`;
          const resumable = shellJob(script, { resumable: true });
          const id = await client.lineages.record({
            inputs: [],
            outputs: ["/resumed"],
            job: resumable,
          });
          const running = client.lineages.run(id);
          for await (const { text } of client.jobLogs.read(id, { follow: true }))
            if (text.includes("ready")) break;
          await slurm.ask("scancel", "--user=nobody");
          await running;
          assert.equal(await text(client.readFile("/resumed")), "preempted\n");

          const failing = { inputs: [], outputs: ["/failed"], job: shellJob("echo half; exit 1") };
          await assert.rejects(client.jobs.run({ ...failing, name: "failing" }), {
            code: "JobFailed",
          });
          const [file] = (await client.failedRuns.get("failing")).files;
          assert.equal(await text(client.failedRuns.read(file!)), "half\n");
        });

        await withClient(cluster, async (client) => {
          const argv = ["printenv", "CUDA_VISIBLE_DEVICES"];
          const on = (partition: string) =>
            client.jobs.run({
              inputs: [],
              outputs: ["/gpus"],
              job: { ...job, argv, gpus: 2, partition },
            });
          await assert.rejects(on("private"), /allowed partitions are "main", "long"/);
          await assert.rejects(on("long --uid=0"), /expected one name/);
          const { id } = await on("long");
          assert.equal(await text(client.readFile("/gpus")), "0,1\n");
          const requests = ["--noheader", "--states=all", "--partition=long", "--format=%b"];
          assert.match(await slurm.ask("squeue", ...requests), /^gres.gpu:2$/);
          // The partition does not affect the result.
          assert.equal((await on("main")).id, id);
          assert.equal((await client.lineages.get(id)).job.partition, "main");
        });
      });
    }));
});
