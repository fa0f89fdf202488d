/**
 * Tests the Kubernetes engine from inside a pod, because a runner must share a volume with its
 * jobs. jobs.test.ts bundles this file and runs it as root, with the claim "scratch" at `TMPDIR`.
 * The image has no mocha, so Node's test runner provides its functions.
 */
import assert from "node:assert/strict";
import { copyFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import * as nodeTest from "node:test";
import { rootCertificates } from "node:tls";
import { connectKubernetes } from "../../../../src/kubernetes/client.ts";
import { engineSchema } from "../../../../src/lib/config/engine-config.ts";
import { WeirError } from "../../../../src/lib/errors.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { openEngine } from "../../../../src/worker/jobs/engine.ts";
import {
  engineWith,
  owner,
  runnerOn,
  startLongJob,
  testEngine,
  times,
  untilGone,
  withAttempt,
} from "../../../contract/engine.ts";
import { withTempDir } from "../../../support/temp-dir.ts";
import { until } from "../support/cluster.ts";

for (const name of ["describe", "it", "beforeEach", "afterEach"] as const) {
  Object.assign(globalThis, { [name]: nodeTest[name] });
}

const { core, batch, namespace } = connectKubernetes();
const usual = { kind: "kubernetes", image: process.env["WEIR_TEST_IMAGE"], claim: "scratch" };
const kubernetes = (settings: object = {}, name?: string) =>
  engineWith({ ...usual, ...settings }, name);
const jobs = async () => (await batch.listNamespacedJob({ namespace })).items;
const pods = async (labelSelector: string) =>
  (await core.listNamespacedPod({ namespace, labelSelector })).items;
const thePod = async () => (await pods(`weir.io/job=${(await jobs())[0]!.metadata!.name!}`))[0]!;
const breakToken = (directory: string) => writeFile(join(directory, "token"), "expired");

async function copyAccount(directory: string): Promise<void> {
  for (const name of ["token", "ca.crt", "namespace"]) {
    await copyFile(`/var/run/secrets/kubernetes.io/serviceaccount/${name}`, join(directory, name));
  }
}

describe("the Kubernetes engine", () => {
  afterEach(async () => assert.deepEqual(await jobs(), []));

  testEngine("Kubernetes", kubernetes);

  it(
    "enforces a job's memory limit",
    withAttempt(async (attempt) => {
      const greedy = ["dd", "if=/dev/zero", "of=/dev/null", "bs=256M", "count=1"];
      // The runtime learns of the kill asynchronously, and can miss it if the pod ends at once.
      const script = ['"$@"; sleep 3', ...greedy];
      const options = { shell: true, memoryBytes: 2 ** 26, timeoutMs: 120_000 };
      const { exitCode, stderrTail } = await attempt.run(runnerOn(kubernetes()), script, options);
      assert.equal(exitCode, 137);
      assert.match(stderrTail, /more memory than its limit/);
    }),
  );

  const disruptions = {
    evicted: (name: string) =>
      core.createNamespacedPodEviction({ namespace, name, body: { metadata: { name } } }),
    deleted: (name: string) => core.deleteNamespacedPod({ namespace, name, gracePeriodSeconds: 0 }),
  };
  for (const [what, disrupt] of Object.entries(disruptions)) {
    it(
      `does not blame a job whose pod is ${what}`,
      withAttempt(async (attempt) => {
        const { outcome } = await startLongJob(attempt, runnerOn(kubernetes()));
        await Promise.all([
          disrupt((await thePod()).metadata!.name!),
          assert.rejects(outcome, { code: "Unavailable", message: /pod (was deleted|is gone)/ }),
        ]);
        assert.deepEqual(await attempt.outputs(), []);
      }),
    );
  }

  it(
    "runs an ordinary user's job as that user",
    withAttempt(async (attempt) => {
      const [runner, user] = [runnerOn(kubernetes()), { uid: 15_001, gid: 15_002, groups: [777] }];
      const outcome = await attempt.run({ run: (each) => runner.run({ ...each, user }) }, ["id"]);
      assert.match(outcome.stdoutTail, /^uid=15001 gid=15002 groups=15002,777\b/);
    }),
  );

  it(
    "keeps a job that finishes while the API is inaccessible, and uses a new token",
    withAttempt(async (attempt) => {
      await copyAccount(attempt.path);
      const engine = kubernetes({ accountDir: attempt.path });
      const { outcome } = await startLongJob(attempt, runnerOn(engine));
      await breakToken(attempt.path);
      await writeFile(join(attempt.path, "work/go"), "");
      await until("the pod to end", async () => (await thePod()).status?.phase === "Succeeded");
      await copyAccount(attempt.path);
      assert.equal((await outcome).exitCode, 0);
    }),
  );

  it(
    "cancels a job without the API, and deletes its Job when its worker restarts",
    withAttempt(async (attempt) => {
      await copyAccount(attempt.path);
      const controller = new AbortController();
      const runner = runnerOn(kubernetes({ accountDir: attempt.path }));
      const { outcome } = await startLongJob(attempt, runner, { signal: controller.signal });
      await breakToken(attempt.path);
      controller.abort();
      await assert.rejects(outcome, { code: "Cancelled" });
      await untilGone(attempt);
      await kubernetes({}, "weir-other").open();
      assert.equal((await jobs()).length, 1);
      await kubernetes().open();
    }),
  );

  it(
    "deletes a Job if the response to its creation is lost",
    withAttempt(async (attempt) => {
      const engine = kubernetes({ claim: "missing" });
      const submit = engine.submit.bind(engine);
      const lost = new WeirError("Unavailable", "The response was lost");
      engine.submit = (job) => submit(job).then(() => Promise.reject(lost));
      await assert.rejects(attempt.run(runnerOn(engine), ["true"]), lost);
    }),
  );

  it("passes limits and settings to the pod, and explains why it does not start", async () => {
    const engine = kubernetes({ claim: "missing", toleratedTaints: ["gpu"], pullSecrets: ["hub"] });
    const limits = { cpuMillis: 1500, memoryBytes: 2 ** 26 };
    const name = `${owner.name}-pending`;
    await engine.submit({ name, command: ["true"], root: "/scratch/a", limits, lifetimeMs: 0 });
    await until("the scheduler's explanation", async () => {
      const state = await engine.stateOf(name);
      return state.kind === "inFlight" && state.detail.includes('"missing" not found');
    });
    const { containers, tolerations, imagePullSecrets } = (await thePod()).spec!;
    await engine.remove(name);
    assert.deepEqual(containers[0]!.resources?.limits, { cpu: "1500m", memory: "67108864" });
    assert.deepEqual([tolerations?.[0]?.key, imagePullSecrets?.[0]?.name], ["gpu", "hub"]);
  });

  it("requests GPUs and the job's image, and says that no node has them", async () => {
    const engine = kubernetes();
    const [name, limits] = [`${owner.name}-gpus`, { gpus: 2, image: "example.com/ml/torch:3" }];
    await engine.submit({ name, command: ["true"], root: "/scratch/a", limits, lifetimeMs: 0 });
    await until("the scheduler's explanation", async () => {
      const state = await engine.stateOf(name);
      return state.kind === "inFlight" && state.detail.includes("Insufficient nvidia.com/gpu");
    });
    const { containers, tolerations } = (await thePod()).spec!;
    await engine.remove(name);
    assert.deepEqual(containers[0]!.resources?.limits, { "nvidia.com/gpu": "2" });
    assert.deepEqual(
      [containers[0]!.image, tolerations?.[0]?.key],
      [limits.image, "nvidia.com/gpu"],
    );
  });

  it(
    "runs a job in the image that it chooses, if that is allowed",
    withAttempt(async (attempt) => {
      const image = usual.image!;
      const runner = runnerOn(kubernetes({ image: "example.com/missing", images: [image] }));
      await assert.rejects(attempt.run(runner, ["true"], { image: "other" }), {
        code: "NotSupported",
        message: /allowed images are "example.com\/missing", /,
      });
      assert.equal((await attempt.run(runner, ["true"], { image })).exitCode, 0);
    }),
  );

  it(
    "gives hints for a missing or wrong volume",
    withAttempt(async (attempt) => {
      const impatient = runnerOn(kubernetes({ claim: "missing" }), {
        times: { ...times, queueTimeoutMs: 200 },
      });
      await assert.rejects(attempt.run(impatient, ["true"]), {
        code: "Unavailable",
        message: /queueTimeoutMs/,
      });
      await assert.rejects(attempt.run(runnerOn(kubernetes({ claim: "other" })), ["true"]), {
        code: "NotSupported",
        message: /expected worker.scratchDir on a file system that all nodes share/,
      });
    }),
  );

  it("gives hints for invalid settings", () =>
    withTempDir(async (accountDir) => {
      const refuses = (settings: object, message: RegExp) =>
        assert.rejects(kubernetes(settings).open(), { code: "ConfigInvalid", message });
      await refuses({ namespace: `${namespace}-other` }, /forbidden.*expected an account that may/);
      await refuses({ nodeSelector: { disk: "very fast" } }, /invalid: .*nodeSelector/);
      await refuses({ accountDir }, /cannot be read there/);
      await copyAccount(accountDir);
      await breakToken(accountDir);
      await refuses({ accountDir }, /expected a valid token/);
      await writeFile(join(accountDir, "ca.crt"), rootCertificates[0]!);
      await refuses({ accountDir }, /expected its ca.crt/);
      const { env } = process;
      process.env = {};
      await refuses({}, /is not in a pod/).finally(() => (process.env = env));
    }));

  it(
    "lets a worker start while the API is down or the quota is full",
    withAttempt(async (attempt) => {
      const body = { metadata: { name: "full" }, spec: { hard: { "count/jobs.batch": "0" } } };
      await core.createNamespacedResourceQuota({ namespace, body });
      await until("the quota", () => assert.rejects(kubernetes().open(), /quota/).then(() => true));
      for (const server of [undefined, "https://127.0.0.1:1"]) {
        const settings = engineSchema.parse({ ...usual, server });
        const asRoot = { scratchDir: attempt.path, logger: silentLogger };
        await assert.rejects(openEngine(settings, asRoot), { message: /set "worker.jobUser"/ });
        const { runner, limitsJobs } = await openEngine(settings, { ...asRoot, user: owner.user });
        assert(limitsJobs);
        await assert.rejects(attempt.run(runner, ["true"]), { code: "Unavailable" });
      }
      await core.deleteNamespacedResourceQuota({ namespace, name: "full" });
    }),
  );

  it("leaves no pods", () =>
    until("the pods to go", async () => (await pods("weir.io/job")).length === 0));
});
