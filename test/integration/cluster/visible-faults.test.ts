/**
 * Causes real faults, and expects each in `weir doctor`, on the dashboard and as a Prometheus alert
 * until it is fixed. A pending alert counts, so the test does not wait for each rule's `for`.
 */
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { S3 } from "@aws-sdk/client-s3";
import type { Browser, Page } from "playwright-core";
import type { Problem } from "../../../src/rpc/protocol/problems.ts";
import { launchBrowser, openDashboard } from "../../support/browser.ts";
import { doctor } from "../../support/doctor.ts";
import { eventually } from "../../support/eventually.ts";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { type Prometheus, startPrometheus } from "../../support/servers/prometheus.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { weirJson } from "../support/weir-command.ts";

const diskBytes = 32 * 1024 ** 2;
const smallDisks = { master: "master-3", worker: "worker-1/ssd" };
const waitMs = 60_000;

let directory: string;
let cluster: LocalCluster;
let gateway: TestGateway;
let prometheus: Prometheus;
let browser: Browser;
let page: Page;

interface Fault {
  readonly kind: Problem["kind"];
  readonly message: RegExp;
  readonly alert: string;
  readonly cause: () => Promise<unknown>;
  readonly fix: () => Promise<unknown>;
}

async function expectFault({ kind, message, alert, cause, fix }: Fault): Promise<void> {
  // The doctor comes last, because its own UFS test would reveal the fault to the others.
  const places: Record<string, () => Promise<boolean>> = {
    Prometheus: async () => (await prometheus.alerts()).some(({ name }) => name === alert),
    "the dashboard": () => page.getByText(message).first().isVisible(),
    "weir doctor": async () => {
      const { status, errors } = await doctor({ cwd: directory });
      return (
        status === 1 && errors.some((each) => each.kind === kind && message.test(each.message))
      );
    },
  };
  const until = async (isShown: boolean) => {
    for (const [place, shows] of Object.entries(places)) {
      const goal = `${place} to ${isShown ? "show" : "clear"} ${kind}`;
      await eventually(goal, async () => (await shows()) === isShown, waitMs);
    }
  };
  await until(false);
  await cause();
  await until(true).finally(fix);
  await until(false);
}

async function restart(server: ControlledProcess): Promise<void> {
  await server.kill();
  server.start();
  await server.ready(waitMs);
}

function unmountDisks(): void {
  for (const disk of Object.values(smallDisks))
    spawnSync("umount", ["--lazy", join(directory, disk)]);
}

function onSignal(): void {
  unmountDisks();
  process.exit(143);
}

async function startAll(): Promise<void> {
  directory = await mkdtemp(join(tmpdir(), "weir-faults-"));
  process.once("SIGTERM", onSignal);
  for (const disk of Object.values(smallDisks)) {
    const path = join(directory, disk);
    await mkdir(path, { recursive: true });
    execFileSync("mount", ["-t", "tmpfs", "-o", `size=${diskBytes},mode=700`, "weir-test", path]);
  }
  cluster = await LocalCluster.start({
    directory,
    workers: 1,
    overrides: {
      master: { workerTimeoutMs: 4000, segmentBytes: 2 ** 20, reservedDiskBytes: diskBytes / 2 },
    },
    environmentOf: () => ({ AWS_SHARED_CREDENTIALS_FILE: join(directory, "aws") }),
    startTimeoutMs: waitMs,
  });
  gateway = await startGateway(cluster);
  prometheus = await startPrometheus(cluster);
  browser = await launchBrowser();
  ({ page } = await openDashboard(browser, gateway));
}

describe("an operator [needs: root] [needs: browser] [needs: prometheus]", function () {
  this.timeout(300_000);

  before(startAll);
  after(async () => {
    try {
      await Promise.allSettled([browser?.close(), prometheus?.stop(), gateway?.stop()]);
      await cluster?.close();
    } finally {
      unmountDisks();
      process.off("SIGTERM", onSignal);
      await rm(directory, { recursive: true, force: true });
    }
  });

  it("sees a dead master", () =>
    expectFault({
      kind: "deadMaster",
      message: /Master master-3 at .* is down/,
      alert: "WeirMasterDown",
      cause: () => cluster.masters[2]!.kill(),
      fix: () => restart(cluster.masters[2]!),
    }));

  it("sees that all workers are lost", () =>
    expectFault({
      kind: "noWorkers",
      message: /No worker is live, so/,
      alert: "WeirNoWorkers",
      cause: () => cluster.workers[0]!.kill(),
      fix: () => restart(cluster.workers[0]!),
    }));

  for (const [role, disk] of Object.entries(smallDisks)) {
    it(`sees the full disk of a ${role}`, () => {
      const filler = join(directory, disk, "filler");
      const fill = (bytes: number) => writeFile(filler, Buffer.alloc(bytes));
      return expectFault({
        kind: "fullDisk",
        message: new RegExp(`disk of ${role} .* is full`),
        alert: "WeirDiskFull",
        // A master's disk counts as full once only its reserve is left.
        cause: () =>
          role === "master" ? fill(diskBytes / 2) : assert.rejects(fill(diskBytes), /ENOSPC/),
        fix: () => rm(filler),
      });
    });
  }

  it("sees an expiring certificate", () => {
    const issue = (...args: string[]) =>
      weirJson(
        cluster.configPath,
        "cert",
        "issue",
        "worker",
        "--out",
        join(directory, "certs"),
        ...args,
      );
    return expectFault({
      kind: "expiringCertificate",
      message: /certificate of worker .* expires/,
      alert: "WeirCertificateExpiring",
      cause: () => issue("--ttl", "10min"),
      fix: () => issue(),
    });
  });

  it("sees wrong credentials on an idle, read-only mount [needs: s3]", async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
    const s3 = new S3({ endpoint, credentials, region: "us-east-1", forcePathStyle: true });
    const Bucket = `faults-${randomUUID()}`;
    await s3.createBucket({ Bucket }).finally(() => s3.destroy());
    const useKey = async (key: string) => {
      const profile = `[test]\naws_access_key_id=${accessKey}\naws_secret_access_key=${key}\n`;
      await writeFile(join(directory, "aws"), profile);
      await restart(cluster.workers[0]!);
    };
    await useKey(secretKey);
    const options = ["--read-only", "--option", `endpoint=${endpoint}`, "--option", "profile=test"];
    await weirJson(cluster.configPath, "fs", "mount", "/s3", `s3://${Bucket}`, ...options);
    await expectFault({
      kind: "ufsAccessDenied",
      message: /"\/s3" denies access/,
      alert: "WeirUfsAccessDenied",
      cause: () => useKey("wrong"),
      fix: () => useKey(secretKey),
    });
  });
});
