/** The requests that the two users of `fairness` send. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { CreateBucketCommand, GetObjectCommand, PutObjectCommand } from "@aws-sdk/client-s3";
import { WeirClient } from "../../src/client/client.ts";
import type { Config } from "../../src/lib/config/config.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import { loadCredentials } from "../../src/security/tls/credentials.ts";
import { firstRead, openRawBlocks } from "../../test/support/raw-blocks.ts";
import { create, Driver } from "../metadata.ts";
import { Connection, type S3Server, sendAll, signerFor } from "../s3-api/load.ts";

export const workloads = {
  stat: { modest: "linearizable stat", flood: "linearizable stat", floodStreams: 1000 },
  stale: { modest: "linearizable stat", flood: "stale stat", floodStreams: 1000 },
  create: { modest: "one create", flood: "64 creates per request", floodStreams: 16 },
  blocks: { modest: "256 KiB over NATS", flood: "1 MiB over NATS", floodStreams: 32 },
  s3: { modest: "GET of 4 KiB", flood: "GET of 4 KiB", floodStreams: 256 },
};
export type Workload = keyof typeof workloads;

export interface Job {
  readonly workload: Workload;
  readonly isFlood: boolean;
  readonly uid: number;
  readonly config: Config;
  readonly s3: S3Server;
}

/** Sends one request. Each stream has one request open at a time. */
type Operation = (stream: number) => Promise<unknown>;
type Defer = (close: () => unknown) => void;

/** Returns the number of requests per second that ended before `isDone` returned true. */
export async function rateOf(
  operation: Operation,
  streams: number,
  isDone: () => boolean,
): Promise<number> {
  const startMs = performance.now();
  let count = 0;
  let endMs: number | undefined;
  const stream = async (_: unknown, index: number) => {
    for (await operation(index); !isDone(); await operation(index)) count++;
    endMs ??= performance.now();
  };
  await Promise.all(Array.from({ length: streams }, stream));
  return (1000 * count) / (endMs! - startMs);
}

export async function withOperation<T>(
  job: Job,
  use: (operation: Operation) => Promise<T>,
): Promise<T> {
  const closers: (() => unknown)[] = [];
  const defer: Defer = (close) => closers.push(close);
  try {
    return await use(await (job.workload === "s3" ? s3Get : nativeOperation)(job, defer));
  } finally {
    for (const close of closers) await close();
  }
}

async function nativeOperation(job: Job, defer: Defer): Promise<Operation> {
  const { workload, isFlood, uid, config } = job;
  const client = await WeirClient.connect({ config, logger: silentLogger, name: "bench" });
  defer(() => client.close());
  const name = `${workload}-${uid}`;
  if (workload === "blocks") {
    await client.writeFile(`/${name}`, randomBytes((isFlood ? 1024 : 256) * 1024));
    const { inode } = await client.stat(`/${name}`);
    const layout = await client.inodes.layouts.fetch(inode, 0);
    const [read, worker] = [firstRead(layout), layout.segments[0]!.locations[0]!];
    const blocks = await openRawBlocks(config, loadCredentials(config, "admin"));
    defer(() => blocks.close());
    return async () => {
      let bytes = 0;
      const { signal } = new AbortController();
      for await (const chunk of blocks.read(worker, read, { signal })) bytes += chunk.length;
      assert.equal(bytes, read.length);
    };
  }
  await client.mkdir(`/${name}`);
  const { inode } = await client.stat(`/${name}`);
  const driver = await Driver.open(client.masters);
  const keep = setInterval(() => void driver.keep(), 5000);
  defer(() => clearInterval(keep));
  if (workload !== "create") {
    const consistency = workload === "stale" && isFlood ? "stale" : "linearizable";
    return () => driver.call(masterApi.getStatus, { inode, consistency });
  }
  let next = 0;
  const command = () => ({ ...create(inode, `f${next++}`), uid, gid: uid });
  return () => driver.mutate(Array.from({ length: isFlood ? 64 : 1 }, command));
}

async function s3Get({ s3, uid }: Job, defer: Defer): Promise<Operation> {
  const sign = signerFor(s3);
  const [Bucket, Key, Body] = [`s3-${uid}`, "object", randomBytes(4096)];
  const setup = [
    await sign((sdk) => sdk.send(new CreateBucketCommand({ Bucket }))),
    await sign((sdk) => sdk.send(new PutObjectCommand({ Bucket, Key, Body }))),
  ];
  await sendAll(s3, setup, 1);
  const get = await sign((sdk) => sdk.send(new GetObjectCommand({ Bucket, Key })));
  const connections: Connection[] = [];
  defer(() => connections.forEach((each) => each.close()));
  return (stream) => (connections[stream] ??= new Connection(new URL(s3.endpoint))).send(get);
}
