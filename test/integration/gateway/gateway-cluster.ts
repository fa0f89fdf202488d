/** A cluster with a gateway that the tests of one `describe` share. */
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { PassThrough } from "node:stream";
import { WeirClient } from "../../../src/client/client.ts";
import type { ProblemDetails } from "../../../src/api/schemas/common.ts";
import type { ErrorCode } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { type GatewayRequest, startGateway, type TestGateway } from "../../support/gateway.ts";
import { LocalCluster, type LocalClusterOptions } from "../../support/local-cluster.ts";

/** Registers hooks. The fields are set before the first test. */
export function useGatewayCluster(
  options: Partial<LocalClusterOptions> = {},
  environment: Record<string, string> = {},
) {
  const parts = {} as { cluster: LocalCluster; gateway: TestGateway; admin: WeirClient };
  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-test-"));
    parts.cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, ...options });
    const { config } = parts.cluster;
    parts.admin = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    parts.gateway = await startGateway(parts.cluster, { environment });
  });
  after(async () => {
    const { gateway, admin, cluster }: Partial<typeof parts> = parts;
    await gateway?.stop();
    await admin?.close();
    await cluster?.close().finally(() => rm(cluster.directory, { recursive: true }));
  });
  return parts;
}

export async function assertProblem(pending: Promise<Response>, status: number, code: ErrorCode) {
  const response = await pending;
  const text = await response.text();
  assert.equal(response.status, status, text);
  assert.equal(response.headers.get("content-type"), "application/problem+json");
  assert.equal((JSON.parse(text) as ProblemDetails).code, code);
}

/** Starts a chunked PUT, and returns once the gateway has created the file to write to. */
export async function beginUpload(
  { gateway, admin }: { gateway: TestGateway; admin: WeirClient },
  path: string,
  request: GatewayRequest = {},
) {
  // Inode ids are consecutive, which is the only way to find a file without a name.
  const inode = ((await admin.mkdir("/marker")).inode + 1) as InodeId;
  await admin.remove("/marker");
  const body = new PassThrough();
  body.write("begin ");
  const url = `/api/v1/files/content?path=${path}`;
  const response = gateway.fetch(url, { method: "PUT", body, ...request });
  response.catch(() => undefined);
  await eventually("the upload to begin", () => admin.inodes.getStatus(inode));
  return { body, response, inode };
}
