/**
 * Runs the "s3" workload: clients share keys through two gateways, in a local UFS and in a bucket.
 * After healing, every key is read through both gateways and from its UFS.
 */
import { hash } from "node:crypto";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { S3 } from "@aws-sdk/client-s3";
import { WeirClient } from "../../src/client/client.ts";
import { sleep } from "../../src/lib/clock.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { certsLayout } from "../../src/security/tls/credentials.ts";
import { eventually } from "../../test/support/eventually.ts";
import { s3KeyOf } from "../../test/support/s3-api.ts";
import type { Store } from "../bytes/last-look.ts";
import { mountStores } from "../bytes/run.ts";
import { localMount } from "../bytes/setup.ts";
import { gatewayFaults, survivable } from "../faults/kinds.ts";
import { linesOf, writeLines } from "../history.ts";
import { lacks } from "../lacks.ts";
import { complaintsOf, verdictOf, wrongWith } from "../verdict.ts";
import type { Verdict, Workload } from "../workload.ts";
import { withWorld, workUnderFaults, type World } from "../world.ts";
import {
  byObject,
  checkObjects,
  type ObjectName,
  type S3Input,
  type S3Operation,
} from "./checker.ts";
import { type Access, accessPath, connectAll, get, timed } from "./requests.ts";

/** How long a healed cluster has to finish write-back, and then to serve an object. */
const recoveryMs = 60_000;
const lastReader = -1;
const setup = { gateways: 2, mountsBucket: !lacks("s3"), isBucketHostile: true };

export const s3: Workload = {
  faults: [...survivable, ...gatewayFaults],
  // With more kinds, a short run might end before its first power loss.
  usualFaults: lacks("netns") ? ["kill-gateway", "kill-worker", "kill-leader"] : ["blackout"],
  seconds: 14,
  operations: 2000,
  clients: 4,
  needsMount: false,
  run: (options) => withWorld(options, setup, runIn),
};

async function runIn(world: World): Promise<Verdict> {
  const { cluster, options } = world;
  const { config } = cluster;
  const access = await saveAccess(world);
  const gateways = connectAll(access);
  const admin = await WeirClient.connect({ config, logger: silentLogger, name: "s3-control" });
  try {
    const stores = await mountStores(world, admin);
    await admin.mkdir(localMount);
    const { history, faults } = await workUnderFaults<S3Operation>(world, "s3/client.ts");
    const isDrained = async () => (await admin.writeback.count()) === 0;
    const stuck = await complaintsOf(() =>
      eventually("write-back to end", isDrained, recoveryMs).then(() => []),
    );
    const endMs = performance.now() + (stuck.length > 0 ? 0 : recoveryMs);
    for (const [first] of byObject(history)) {
      const name = { Bucket: first!.input.Bucket, Key: first!.input.Key };
      for (const gateway of gateways) history.push(await lastGet(gateway, name, endMs));
      history.push(await readUfs(stores, name));
    }
    await writeLines(join(options.directory, "history.jsonl"), history);
    const violations = checkObjects(history);
    const isWrite = ({ input }: { readonly input: unknown }) =>
      !["get", "readUfs"].includes((input as S3Input).kind);
    return verdictOf(options, {
      shown: { history, faults, violations, isWrite },
      details: violations.slice(0, 10).flatMap(linesOf),
      wrong: [...stuck, ...(await wrongWith(world, { mayLose: false }))],
    });
  } finally {
    for (const each of gateways) each.destroy();
    await admin.close();
  }
}

/** Creates an S3 key, and saves it with the gateways' addresses for the clients. */
export async function saveAccess({ cluster, gateways, options }: World): Promise<Access> {
  const endpoints = gateways.map(async (each) => String((await each.ready())["s3Url"]));
  const access = {
    endpoints: await Promise.all(endpoints),
    credentials: await s3KeyOf(cluster),
    ca: await readFile(certsLayout(cluster.config.security.certsDir).ca, "utf8"),
  };
  await writeFile(accessPath(options.directory), JSON.stringify(access), { mode: 0o600 });
  return access;
}

/** Reads an object. It counts as lost if reads still fail at `endMs`. */
async function lastGet(gateway: S3, name: ObjectName, endMs: number): Promise<S3Operation> {
  for (;;) {
    const operation = await timed(lastReader, { kind: "get", ...name }, () => get(gateway, name));
    if (operation.result.kind === "ok") return operation;
    if (performance.now() >= endMs) {
      return { ...operation, result: { kind: "ok", output: "lost", position: 0 } };
    }
    await sleep(200);
  }
}

async function readUfs(stores: readonly Store[], name: ObjectName): Promise<S3Operation> {
  const bytes = await stores.find(({ mount }) => mount === `/${name.Bucket}`)!.read(name.Key);
  const output = bytes === undefined ? "absent" : { md5: hash("md5", bytes) };
  return timed(lastReader, { kind: "readUfs", ...name }, () => Promise.resolve(output));
}
