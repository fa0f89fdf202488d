/**
 * `gateway`: the rate of a cached GET against the SDK's, the gateway's peak memory while it moves a
 * large file, the S3 API against MinIO, and metadata throughput with and without metrics.
 */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdtemp } from "node:fs/promises";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import { request } from "undici";
import { WeirClient } from "../src/client/client.ts";
import { sleep } from "../src/lib/clock.ts";
import { silentLogger } from "../src/lib/logger.ts";
import { masterApi } from "../src/rpc/protocol/master-api.ts";
import { startGateway, type TestGateway } from "../test/support/gateway.ts";
import { type LocalCluster, withCluster } from "../test/support/local-cluster.ts";
import { s3KeyOf } from "../test/support/s3-api.ts";
import { compare, type Figure, figure, percentile, timed } from "./figure.ts";
import type { BenchOptions } from "./options.ts";
import { measureOurs } from "./metadata.ts";
import { memoryOf } from "./process-figures.ts";
import { s3Memory, s3Rates } from "./s3-api/figures.ts";

const mib = 1024 * 1024;
const maxCachedMib = 512;
const s3DataMib = 1024;
const rounds = 3;
const path = "/large";
const route = `/api/v1/files/content?path=${path}`;

export async function run(options: BenchOptions): Promise<Figure[]> {
  const { only, fileMib } = options;
  const wants = (name: string) => only.length === 0 || only.includes(name);
  const figures: Figure[] = [];
  for (const shortCircuit of [true, false]) {
    if (wants("get")) figures.push(await cachedGet(Math.min(fileMib, maxCachedMib), shortCircuit));
    if (wants("memory")) figures.push(...(await largeTransfer(fileMib, shortCircuit)));
    if (wants("s3-memory")) figures.push(await manyStreams(shortCircuit));
  }
  if (wants("s3") || wants("s3-large"))
    figures.push(...(await besideMinio(wants("s3") ? "all" : "large")));
  if (wants("metrics")) figures.push(...(await metricsCost(options)));
  return figures;
}

const modeOf = (shortCircuit: boolean) => (shortCircuit ? "short-circuit" : "nats");

function cachedGet(sizeMib: number, shortCircuit: boolean): Promise<Figure> {
  return withGateway(sizeMib, shortCircuit, async (gateway, { config }) => {
    await upload(gateway, sizeMib);
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "bench" });
    const read = async () => {
      let bytes = 0;
      for await (const chunk of client.readFile(path)) bytes += chunk.length;
      assert.equal(bytes, sizeMib * mib);
    };
    const rates = { gateway: [] as number[], sdk: [] as number[] };
    try {
      for (let round = 0; round <= rounds; round++) {
        rates.gateway.push(sizeMib / (await timed(() => download(gateway, sizeMib))));
        rates.sdk.push(sizeMib / (await timed(read)));
      }
    } finally {
      await client.close();
    }
    // The first round warms up both sides.
    const median = (values: number[]) => percentile(values.slice(1), 0.5);
    const mode = modeOf(shortCircuit);
    const setup = `${sizeMib} MiB cached, one stream, plain HTTP, median of ${rounds}`;
    const ours = figure("gateway", `get-${mode}`, median(rates.gateway), "MiB/s", setup);
    return compare(ours, { name: `SDK readFile, ${mode}`, value: median(rates.sdk) });
  });
}

function largeTransfer(sizeMib: number, shortCircuit: boolean): Promise<Figure[]> {
  return withGateway(sizeMib, shortCircuit, async (gateway) => {
    const setup = `PUT and GET of ${sizeMib} MiB, MUST_CACHE, one worker`;
    const row = (name: string, value: number, unit: string) =>
      figure("gateway", `${name}-${modeOf(shortCircuit)}`, value, unit, setup);
    const memory = () => memoryOf(gateway.process.pid!);
    return [
      row("resident-idle", (await memory()).resident, "MiB"),
      row("large-put", sizeMib / (await timed(() => upload(gateway, sizeMib))), "MiB/s"),
      row("large-get", sizeMib / (await timed(() => download(gateway, sizeMib))), "MiB/s"),
      row("resident-peak", (await memory()).peak, "MiB"),
    ];
  });
}

/** Measures the memory of one process, whatever the number of cores. */
function manyStreams(shortCircuit: boolean): Promise<Figure> {
  return withGateway(
    s3DataMib,
    shortCircuit,
    async ({ s3Url, process }, cluster) => {
      const server = { endpoint: s3Url, credentials: await s3KeyOf(cluster) };
      return s3Memory(server, process.pid!, modeOf(shortCircuit));
    },
    { WEIR_GATEWAY_PROCESSES: "1" },
  );
}

function besideMinio(sizes: "all" | "large"): Promise<Figure[]> {
  return withGateway(s3DataMib, true, async ({ s3Url }, cluster) => {
    const { config } = cluster;
    const server = { endpoint: s3Url, credentials: await s3KeyOf(cluster) };
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "bench" });
    const untilIdle = async () => {
      const pending = () =>
        client.masters.call(
          masterApi.pendingWritebackOps,
          { inode: undefined },
          { deadlineMs: 10_000, idempotent: true },
        );
      while ((await pending()).count > 0) await sleep(100);
    };
    return s3Rates(server, untilIdle, sizes).finally(() => client.close());
  });
}

async function metricsCost(options: BenchOptions): Promise<Figure[]> {
  const only = ["create", "stat"];
  const runs = { true: [] as Figure[], false: [] as Figure[] };
  for (let round = 0; round < rounds; round++) {
    for (const enabled of ["true", "false"] as const) {
      const environment = { WEIR_METRICS_ENABLED: enabled };
      runs[enabled].push(...(await measureOurs({ ...options, only }, "certificate", environment)));
    }
  }
  return only.map((name) => {
    const median = (rows: Figure[]) =>
      rows.filter((row) => row.figure === name).sort((a, b) => a.value - b.value)[1]!;
    const ours = { ...median(runs.true), bench: "gateway", figure: `${name}-with-metrics` };
    return compare(ours, { name: "metrics.enabled: false", value: median(runs.false).value });
  });
}

async function withGateway<T>(
  sizeMib: number,
  shortCircuit: boolean,
  use: (gateway: TestGateway, cluster: LocalCluster) => Promise<T>,
  environment: Record<string, string> = {},
): Promise<T> {
  const directory = await mkdtemp(join(tmpdir(), "weir-bench-gateway-"));
  const quotaBytes = { MEM: 2 * maxCachedMib * mib, SSD: 3 * sizeMib * mib };
  const setup = { directory, quotaBytes, overrides: { client: { shortCircuit } } };
  return withCluster({ ...setup, masters: 1, workers: 1 }, async (cluster) => {
    const gateway = await startGateway(cluster, { environment });
    return use(gateway, cluster).finally(gateway.stop);
  });
}

async function upload({ url, adminToken }: TestGateway, sizeMib: number): Promise<void> {
  const chunk = randomBytes(mib);
  const { statusCode, body } = await request(`${url}${route}&writeType=MUST_CACHE`, {
    method: "PUT",
    headers: { authorization: `Bearer ${adminToken}` },
    body: Readable.from(Array.from({ length: sizeMib }, () => chunk)),
  });
  assert.equal(statusCode, 201, await body.text());
}

/**
 * Receives the file into one reused buffer, as curl does. Node's HTTP clients allocate a buffer for
 * every 64 KiB, and would be measured instead of the gateway.
 */
async function download({ url, adminToken }: TestGateway, sizeMib: number): Promise<void> {
  const { hostname, host, port } = new URL(url);
  const buffer = Buffer.alloc(mib);
  let bodyBytes: number | undefined;
  const callback = (count: number) => {
    bodyBytes = (bodyBytes ?? -(buffer.indexOf("\r\n\r\n") + 4)) + count;
    return true;
  };
  const socket = connect({ host: hostname, port: Number(port), onread: { buffer, callback } });
  const headers = `Host: ${host}\r\nAuthorization: Bearer ${adminToken}\r\nConnection: close`;
  socket.write(`GET ${route} HTTP/1.1\r\n${headers}\r\n\r\n`);
  await once(socket, "close");
  assert.equal(bodyBytes, sizeMib * mib);
}
