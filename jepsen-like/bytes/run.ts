/**
 * Runs the "bytes" workload: clients write and read known content while workers, masters, NATS and
 * a UFS fail. After healing, every file is read through Weir and from its UFS.
 */
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { WeirClient } from "../../src/client/client.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { eventually } from "../../test/support/eventually.ts";
import { wrongThreads } from "../data-threads.ts";
import { survivable, threadFaults } from "../faults/kinds.ts";
import { writeLines } from "../history.ts";
import type { InflictedFault } from "../nemesis.ts";
import { type Judged, verdictOf, wrongWith } from "../verdict.ts";
import type { Verdict, Workload } from "../workload.ts";
import { withWorld, workUnderFaults, type World } from "../world.ts";
import { checkBytes } from "./checker.ts";
import { directoryOf } from "./generator.ts";
import { lookAtAll, type Store } from "./last-look.ts";
import { type BytesOperation, lastReader, storeReader } from "./operations.ts";
import { bucketMount, localMount, setupFor, stuckMs } from "./setup.ts";
import { checkStalls } from "./stalls.ts";

export const bytes: Workload = {
  faults: [...survivable, ...threadFaults],
  usualFaults: [
    ...(["kill-worker", "pause-worker", "cut-worker", "isolate-worker", "fill-worker"] as const),
    ...(["kill-leader", "pause-leader", "kill-follower"] as const),
    ...(["kill-nats", "pause-nats", "cut-clients"] as const),
    ...(["cut-store", "slow-store", "busy-store"] as const),
  ],
  seconds: 12,
  operations: 2000,
  clients: 3,
  needsMount: false,
  run: (options) => withWorld(options, setupFor(options.clients), runIn),
};

async function runIn(world: World): Promise<Verdict> {
  const { cluster, options } = world;
  const { config } = cluster;
  const client = await WeirClient.connect({ config, logger: silentLogger, name: "bytes-control" });
  try {
    const stores = await mountStores(world, client);
    for (const { mount } of stores) {
      for (let i = 0; i < options.clients; i++) {
        await client.mkdir(directoryOf(mount, i), { parents: true });
      }
    }
    const { history, faults } = await workUnderFaults<BytesOperation>(world, "bytes/client.ts");
    const { readings, wrong } = await lookAtAll(client, stores, history);
    history.push(...readings);
    await writeLines(join(options.directory, "history.jsonl"), history);
    const stuck = history.filter(({ result }) => result.kind === "stuck");
    const mounted = history.filter(({ client }) => world.mountPoints.has(client));
    return verdictOf(options, {
      ...judge(history, faults),
      wrong: [
        ...wrong,
        ...(await wrongWith(world, { mayLose: false })),
        ...(await wrongThreads(world, { isDue: options.operations >= bytes.operations! })),
      ],
      remark: `${mounted.length} through FUSE, ${stuck.length} stuck`,
    });
  } finally {
    await client.close();
  }
}

/** Mounts the bucket, if there is one. Returns direct readers of it and of the local UFS. */
export async function mountStores(
  { bucket, cluster }: World,
  client: WeirClient,
): Promise<Store[]> {
  const read = (path: string) =>
    readFile(join(cluster.directory, "root", localMount, path)).catch((error: unknown) => {
      if ((error as NodeJS.ErrnoException).code === "ENOENT") return undefined;
      throw error;
    });
  const local = { mount: localMount, read };
  if (bucket === undefined) return [local];
  const { uri, options } = bucket;
  // Retry, because on a busy machine all workers may briefly be declared lost.
  const add = () => client.mounts.add(bucketMount, uri, { options }).then(() => true);
  await eventually("the bucket to be mounted", add);
  return [local, { mount: bucketMount, read: bucket.read }];
}

function judge(
  history: readonly BytesOperation[],
  faults: readonly InflictedFault[],
): Pick<Judged, "shown" | "details"> {
  const violations = [...checkBytes(history), ...checkStalls(history, faults, stuckMs)];
  return {
    details: violations.slice(0, 10).flatMap(({ explanation, operation }) => {
      const { client, input, calledNs, returnedNs } = operation;
      const during = faults
        .filter(({ beganNs, endedNs }) => beganNs < returnedNs && endedNs > calledNs)
        .map(({ kind, victim }) => `${kind} (${victim})`);
      return [
        `${input.path}: ${explanation}`,
        `  ${nameOf(client)}: ${JSON.stringify(input).slice(0, 300)}`,
        `  during ${during.join(", ") || "no fault"}`,
      ];
    }),
    shown: {
      history,
      faults,
      violations: violations.map(({ explanation, operation }) => ({
        explanation: `${operation.input.path}: ${explanation}`,
        operations: [operation],
      })),
      isWrite: ({ input }) => !["read", "settle"].includes((input as BytesOperation["input"]).kind),
    },
  };
}

function nameOf(client: number): string {
  if (client === storeReader) return "its store";
  return client === lastReader ? "the last reader" : `client ${client}`;
}
