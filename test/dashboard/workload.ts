/** Gives the dashboard something to show: files, a pipeline and traffic. */
import assert from "node:assert/strict";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { LineageJob } from "../../src/api/schemas/lineage.ts";
import { sleep } from "../../src/lib/clock.ts";
import type { GatewayRequest, TestGateway } from "../support/gateway.ts";

const shardCount = 12;
const shard = Buffer.alloc(4 * 2 ** 20, "a row of data\n");
const shardPath = (index: number) => `/datasets/shard-${index % shardCount}.csv`;

/** Sends a request that must succeed, and returns its body. */
export async function call(
  gateway: TestGateway,
  path: string,
  request?: GatewayRequest,
): Promise<string> {
  const response = await gateway.fetch(`/api/v1${path}`, request);
  const body = await response.text();
  assert.ok(response.ok, body);
  return body;
}

/** Fills the directory that will be the root UFS. */
export async function seedUfs(root: string): Promise<void> {
  for (const name of ["datasets", "reports", "checkpoints"])
    await mkdir(join(root, name), { recursive: true });
  for (let i = 0; i < shardCount; i++) await writeFile(join(root, shardPath(i)), shard);
}

/** Records and runs a program that prints its output, and returns the output's path. */
export async function runJob(
  gateway: TestGateway,
  inputs: string[],
  output: string,
  program: "head" | "sort",
  checkpoint?: "lazy",
): Promise<string> {
  const json = {
    inputs,
    outputs: [output],
    argv: [program, "{in}"],
    captureStdout: true,
    checkpoint,
  };
  const job = await call(gateway, "/lineage/jobs", { method: "POST", json });
  const { id } = JSON.parse(job) as LineageJob;
  await call(gateway, `/lineage/jobs/${id}/run`, { method: "POST" });
  return output;
}

/** Runs three jobs and a fourth that combines their outputs. */
export async function runPipeline(gateway: TestGateway): Promise<void> {
  const samples = await Promise.all(
    [0, 1, 2].map((i) => runJob(gateway, [shardPath(i)], `/reports/sample-${i}.csv`, "head")),
  );
  await runJob(gateway, samples, "/reports/summary.csv", "sort");
}

/** Reads shards and writes checkpoints for about `rounds` tenths of a second. */
export async function makeTraffic(gateway: TestGateway, rounds: number): Promise<void> {
  for (let round = 0; round < rounds; round++) {
    const checkpoint = `/files/content?path=/checkpoints/step-${round % 30}.bin`;
    await Promise.all([
      call(gateway, `/files/content?path=${shardPath(Math.floor(round / 8))}`),
      round % 3 === 0 && call(gateway, checkpoint, { method: "PUT", body: shard }),
      sleep(100),
    ]);
  }
}
