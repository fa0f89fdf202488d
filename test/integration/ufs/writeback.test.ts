/**
 * Kills and pauses masters and workers at each step of write-back. The UFS must end up matching the
 * acknowledged state exactly. A failure prints its seed: `WRITEBACK_SEED=N` replays the same faults
 * and the same initial changes.
 */
import assert from "node:assert/strict";
import { mkdir, mkdtemp, readdir, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import { WeirClient } from "../../../src/client/client.ts";
import { seededRandom } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { temporaryPrefix, unlinkedDirectory } from "../../../src/lib/reserved-names.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { eventually } from "../../support/eventually.ts";
import { damageIn } from "../../support/fsck.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { isChange, S3Tap } from "../../support/servers/s3-tap.ts";
import { gatedEnvironment, GateServer, StoreGate } from "../../support/store-gate.ts";
import { namespaceTree, storeTree, toldTree } from "../support/shown-tree.ts";
import {
  type Fault,
  faultsOf,
  impatience,
  type Moments,
  StoreFaults,
  steps,
  victims,
} from "../support/ufs-faults.ts";
import { TreeWorkload } from "../support/tree-workload.ts";

const seed = Number(process.env["WRITEBACK_SEED"] ?? Date.now() % 1_000_000);
/** Number of changes per client before a fault, and again during recovery. */
const changesAtOnce = 6;
/** Shorter than the test's timeout, so that a step that is never reached is reported by name. */
const reachTimeoutMs = 120_000;

interface Told {
  readonly gate: StoreGate;
  readonly moments: Moments;
  readonly stopWorker?: (place: number) => void;
  readonly faults: readonly Fault[];
  /** Mount path of the UFS, or "" for the root. */
  readonly at: string;
  readonly store: Parameters<typeof openUfs>[0];
  readonly hasModes: boolean;
}

/** Runs two clients on separate trees under faults, then verifies all acknowledged changes. */
async function keepsItsWord(cluster: LocalCluster, client: WeirClient, told: Told): Promise<void> {
  const { gate, moments, stopWorker, at, hasModes } = told;
  const faults = new StoreFaults({ cluster, client, gate, moments, stopWorker });
  const workloads = ["x", "y"].map(
    (name, i) => new TreeWorkload(client, seededRandom(2 * seed + i), `${at}/${name}`),
  );
  const act = (isOver: () => boolean) =>
    Promise.all(
      workloads.map(async (each) => {
        for (let i = 0; i < changesAtOnce || !isOver(); i++) await each.act();
      }),
    );
  let fault: Fault | undefined;
  try {
    for (const { root } of workloads) await client.mkdir(root);
    for (fault of told.faults) {
      // Once the queue is empty, the next UFS call is the start of an operation.
      if (fault.step === "handed over") await faults.quiet();
      let isReached = false;
      const reached = faults.reach(fault.step).finally(() => (isReached = true));
      const deadline = AbortSignal.timeout(reachTimeoutMs);
      await act(() => isReached || deadline.aborted);
      assert.ok(!deadline.aborted, "the gate saw no UFS call that marks this step");
      const call = await reached;
      for (const each of workloads) await each.disturb(`${at}/${call.paths.at(-1)!}`);
      await Promise.all([faults.inflict(fault, call), act(() => true)]);
    }
    fault = undefined;
    await faults.quiet();
    const ufs = await openUfs(told.store);
    for (const { root, tree } of workloads) {
      const wanted = toldTree(tree, hasModes);
      assert.deepEqual(toldTree(await namespaceTree(client, root), hasModes), wanted);
      const stored = await storeTree(ufs, root.slice(at.length + 1), at);
      assert.deepEqual(toldTree(stored, hasModes), wanted);
    }
    await ufs.close();
    const { added, changed, removed, kept, failed } = await client.sync(at === "" ? "/" : at, {
      recursive: true,
    });
    assert.deepEqual([added, changed, removed, kept, failed], [0, 0, 0, 0, 0], "a sync");
    for (const master of client.masters.each) assert.deepEqual(await damageIn(master), []);
  } catch (cause) {
    const during = fault === undefined ? "afterwards" : `during ${JSON.stringify(fault)}`;
    const last = workloads.map(({ done }) => done.slice(-15).join("\n")).join("\n\n");
    const message = `with WRITEBACK_SEED=${String(seed)}, ${during}: ${String(cause)}\n\n${last}`;
    throw new Error(message, { cause });
  }
}

describe("Write-back with a crash at any step", function () {
  this.timeout(300_000);
  let directory: string;
  let gate: StoreGate;
  let cluster: LocalCluster | undefined;
  let client: WeirClient | undefined;
  let closing: (() => Promise<void>)[];

  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-effects-"));
    gate = new StoreGate();
    closing = [];
  });
  afterEach(async () => {
    gate.open();
    await client?.close();
    await cluster?.close();
    for (const close of closing) await close();
    await rm(directory, { recursive: true, force: true });
    cluster = client = undefined;
  });

  const start = async (workerEnvironment: (worker: number) => Record<string, string>) => {
    const environmentOf = (name: string) => {
      const place = ["worker-1", "worker-2"].indexOf(name);
      return place < 0 ? {} : workerEnvironment(place);
    };
    cluster = await LocalCluster.start({ directory, overrides: impatience, environmentOf });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    return { cluster, client };
  };

  it("leaves exactly the acknowledged state in a local directory", async () => {
    const root = join(directory, "root");
    const server = await GateServer.start(gate);
    closing.push(() => server.close());
    const { cluster, client } = await start(await gatedEnvironment(directory, server, root));
    const isOurs = (path: string) => path.includes(temporaryPrefix);
    await keepsItsWord(cluster, client, {
      gate,
      stopWorker: (place) => server.stop(place),
      moments: {
        "handed over": ({ call }) => call === "open",
        executing: ({ call }) => call === "create" || call === "link",
        executed: ({ call, paths }) => call !== "open" && !paths.every(isOurs) && call !== "link",
      },
      faults: faultsOf(
        seededRandom(seed),
        steps.flatMap((step) => victims.map((each) => ({ step, victims: each }))),
      ),
      at: "",
      store: { uri: pathToFileURL(root).href, readOnly: true, options: {} },
      hasModes: true,
    });
    await eventually("what was unlinked to go", async () => {
      const unlinked = await readdir(join(root, unlinkedDirectory)).catch(() => []);
      return unlinked.length === 0;
    });
  });

  it("leaves exactly the acknowledged state in a bucket [needs: s3]", async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    const bucket = "weir-effects";
    const direct = new S3Client({
      endpoint,
      region: "us-east-1",
      forcePathStyle: true,
      credentials: { accessKeyId: accessKey, secretAccessKey: secretKey },
    });
    await direct.send(new CreateBucketCommand({ Bucket: bucket }));
    direct.destroy();
    // Each worker gets its own proxy address, so that the test can identify the caller.
    const taps = await Promise.all([0, 1].map(() => S3Tap.start(endpoint)));
    for (const [worker, tap] of taps.entries()) {
      closing.push(() => tap.close());
      const meet = async (isDone: boolean, request: Parameters<typeof tap.afterCall>[0]) => {
        const call = request.copiedFrom === undefined ? request.method : "COPY";
        const paths = [request.path.slice(bucket.length + 2)];
        const isProbe = /\.weir-tmp-[0-9a-f]{16}$/.test(request.path);
        if (isChange(request) && !isProbe) await gate.meet({ worker, isDone, call, paths });
      };
      tap.beforeCall = (request) => meet(false, request).then(() => true);
      tap.afterCall = (request) => meet(true, request);
    }
    const { cluster, client } = await start((worker) => ({
      AWS_ENDPOINT_URL_S3: taps[worker]!.endpoint,
    }));
    const options = { accessKey, secretKey, pathStyle: "true" };
    await mkdir(join(directory, "root"), { recursive: true });
    await client.mounts.add("/s", `s3://${bucket}`, { options });
    const random = seededRandom(seed + 1);
    await keepsItsWord(cluster, client, {
      gate,
      moments: {
        "handed over": ({ isDone }) => !isDone,
        executing: ({ isDone, call }) => isDone && call === "COPY",
        executed: ({ isDone, call }) => isDone && call !== "COPY",
      },
      faults: faultsOf(
        random,
        steps.map((step) => ({ step, victims: victims[random.below(victims.length)]! })),
      ),
      at: "/s",
      store: { uri: `s3://${bucket}`, readOnly: true, options: { ...options, endpoint } },
      hasModes: false,
    });
  });
});
