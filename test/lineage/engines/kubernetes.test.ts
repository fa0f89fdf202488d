import assert from "node:assert/strict";
import { cp, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { rootCertificates } from "node:tls";
import { engineSchema } from "../../../src/lib/config/engine-config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { openEngine } from "../../../src/worker/jobs/engine.ts";
import {
  engineWith,
  runnerOn,
  startLongJob,
  testEngine,
  times,
  untilGone,
  withAttempt,
} from "../../contract/engine.ts";
import { eventually } from "../../support/eventually.ts";
import { KubernetesServer } from "../../support/servers/kubernetes-server.ts";
import { withTempDir } from "../../support/temp-dir.ts";

describe("jobs on Kubernetes [needs: root]", function () {
  this.timeout(120_000);
  const claims: Record<string, string> = { scratch: tmpdir() };
  let api: KubernetesServer;
  before(async () => {
    api = await KubernetesServer.start(claims);
  });
  afterEach(() => assert.deepEqual([...api.jobs.keys(), ...api.pods.keys()], []));
  after(() => api.stop());
  const usual = () => ({
    ...{ kind: "kubernetes", image: "debian", claim: "scratch" },
    ...{ server: `https://127.0.0.1:${api.port}`, accountDir: api.accountDir },
  });
  const kubernetes = (settings: object = {}, owner?: string) =>
    engineWith({ ...usual(), ...settings }, owner);
  const thePod = () => [...api.pods.values()][0]!;

  testEngine("Kubernetes", kubernetes);

  it(
    "applies a job's limits to its pod and reports when they are exceeded",
    withAttempt(async (attempt) => {
      const limits = { cpuMillis: 1500, memoryBytes: 2 ** 26 };
      const { outcome } = await startLongJob(attempt, runnerOn(kubernetes()), limits);
      assert.deepEqual(thePod().spec.containers[0].resources.limits, {
        cpu: "1500m",
        memory: "67108864",
      });
      await thePod().runOutOfMemory();
      const { exitCode, stderrTail } = await outcome;
      assert.equal(exitCode, 137);
      assert.match(stderrTail, /more memory than its limit/);
    }),
  );

  for (const [what, harm, message] of [
    ["evicted", () => thePod().evict(), /Evicted: The node was low/],
    ["deleted", () => api.deletePod([...api.pods.keys()][0]!), /its pod is gone/],
  ] as const) {
    it(
      `does not blame a job whose pod is ${what}`,
      withAttempt(async (attempt) => {
        const { outcome } = await startLongJob(attempt, runnerOn(kubernetes()));
        await harm();
        await assert.rejects(outcome, { code: "Unavailable", message });
        assert.deepEqual(await attempt.outputs(), []);
      }),
    );
  }

  it(
    "runs an ordinary user's job as that user",
    withAttempt(async (attempt) => {
      const [runner, user] = [runnerOn(kubernetes()), { uid: 15_001, gid: 15_002 }];
      const outcome = await attempt.run({ run: (each) => runner.run({ ...each, user }) }, ["id"]);
      assert.match(outcome.stdoutTail, /^uid=15001 gid=15002/);
    }),
  );

  it(
    "keeps a job that finishes during an API outage and token rotation",
    withAttempt(async (attempt) => {
      const { outcome } = await startLongJob(attempt, runnerOn(kubernetes()));
      api.trouble = "away";
      await api.replaceToken();
      await writeFile(join(attempt.path, "work/go"), "");
      await untilGone(attempt);
      api.turnedAwayCount = 0;
      await eventually("questions in vain", () => api.turnedAwayCount >= 2);
      api.trouble = undefined;
      assert.equal((await outcome).exitCode, 0);
    }),
  );

  it(
    "cancels a job during an API outage and deletes its Job when its worker restarts",
    withAttempt(async (attempt) => {
      const controller = new AbortController();
      const { outcome } = await startLongJob(attempt, runnerOn(kubernetes()), {
        signal: controller.signal,
      });
      api.trouble = "away";
      controller.abort();
      await assert.rejects(outcome, { code: "Cancelled" });
      await untilGone(attempt);
      api.trouble = undefined;
      await kubernetes({}, "weir-other").open();
      assert.equal(api.jobs.size, 1);
      await kubernetes().open();
    }),
  );

  it(
    "lets a worker start while responses are lost, without leaking Jobs",
    withAttempt(async (attempt) => {
      api.trouble = "mute";
      const settings = engineSchema.parse(usual());
      const asRoot = { scratchDir: attempt.path, logger: silentLogger };
      await assert.rejects(openEngine(settings, asRoot), { message: /set "worker.jobUser"/ });
      const { runner } = await openEngine(settings, {
        ...asRoot,
        user: { uid: 65534, gid: 65534 },
      });
      await assert.rejects(attempt.run(runner, ["true"]), { code: "Unavailable" });
      api.trouble = undefined;
    }),
  );

  it(
    "gives a hint for a wrong volume and explains why a pod does not start",
    withAttempt(async (attempt) => {
      const impatient = runnerOn(kubernetes({ claim: "other" }), {
        times: { ...times, queueTimeoutMs: 200 },
      });
      await assert.rejects(attempt.run(impatient, ["true"]), {
        code: "Unavailable",
        message: /queueTimeoutMs.*"other" not found/,
      });
      claims["other"] = join(attempt.path, "other");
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
      await refuses({ namespace: "other" }, /forbidden; expected an account that may/);
      await refuses({ nodeSelector: { disk: "very fast" } }, /invalid: .*nodeSelector/);
      await refuses({ accountDir }, /cannot be read there/);
      await cp(api.accountDir, accountDir, { recursive: true });
      await api.replaceToken();
      await refuses({ accountDir }, /expected a valid token/);
      await writeFile(join(accountDir, "ca.crt"), rootCertificates[0]!);
      await refuses({ accountDir }, /expected its ca.crt/);
    }));

  it("finds the API by itself in a pod", async () => {
    const { env } = process;
    try {
      process.env = {};
      await assert.rejects(kubernetes({ server: undefined }).open(), /is not in a pod/);
      process.env = {
        KUBERNETES_SERVICE_HOST: "127.0.0.1",
        KUBERNETES_SERVICE_PORT: String(api.port),
      };
      assert.deepEqual(await kubernetes({ server: undefined }).open(), { limitsJobs: true });
    } finally {
      process.env = env;
    }
  });
});
