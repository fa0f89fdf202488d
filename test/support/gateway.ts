/** A real gateway process for a `LocalCluster`. */
import { eventually } from "./eventually.ts";
import type { ControlledProcess, LocalCluster } from "./local-cluster.ts";
import { configOfUser } from "./users.ts";

export interface GatewayRequest extends Omit<RequestInit, "headers"> {
  readonly headers?: Readonly<Record<string, string>>;
  /** Default: `adminToken`. The empty string sends no token. */
  readonly token?: string | undefined;
  /** A body to send as JSON. */
  readonly json?: unknown;
}

export interface TestGateway {
  /** The base URL, without a trailing slash. */
  readonly url: string;
  /** The endpoint of the S3 API. */
  readonly s3Url: string;
  /** Empty on an insecure cluster. */
  readonly adminToken: string;
  readonly process: ControlledProcess;
  /** Sends a request to a path such as `/api/v1/whoami`. */
  readonly fetch: (path: string, request?: GatewayRequest) => Promise<Response>;
  readonly stop: () => Promise<void>;
}

interface GatewayOptions {
  readonly name?: string;
  readonly environment?: Readonly<Record<string, string>>;
  /** Default: a new token, which needs a quorum. */
  readonly adminToken?: string;
}

/** Starts a gateway on a free port. The caller stops it before closing the cluster. */
export async function startGateway(
  cluster: LocalCluster,
  options: GatewayOptions = {},
): Promise<TestGateway> {
  const { name = "gateway", environment } = options;
  const adminToken = options.adminToken ?? (await newAdminToken(cluster));
  const ports = { WEIR_GATEWAY_PORT: "0", WEIR_GATEWAY_S3_PORT: "0" };
  const process = cluster.process(name, "gateway", [], { ...ports, ...environment });
  process.start();
  const ready = await process.ready().catch(async (error: unknown) => {
    await process.kill();
    throw error;
  });
  const url = String(ready["url"]);
  const send: TestGateway["fetch"] = (path, { token = adminToken, json, ...request } = {}) =>
    fetch(url + path, {
      duplex: "half",
      ...(json !== undefined && { body: JSON.stringify(json) }),
      ...request,
      headers: {
        ...(token !== "" && { authorization: `Bearer ${token}` }),
        ...(json !== undefined && { "content-type": "application/json" }),
        ...request.headers,
      },
    });
  const s3Url = String(ready["s3Url"]);
  return { url, s3Url, adminToken, process, fetch: send, stop: () => process.kill() };
}

/** Waits until a gateway's `nth` child process, counted from 1, serves. Returns its pid. */
export function servingChild(gateway: ControlledProcess, nth: number): Promise<number> {
  return eventually(
    `child ${nth} of ${gateway.name}`,
    async () => {
      const lines = (await gateway.log()).matchAll(
        /"child":(\d+),"msg":"child process is serving"/g,
      );
      return [...lines].map(([, pid]) => Number(pid))[nth - 1];
    },
    60_000,
  );
}

async function newAdminToken(cluster: LocalCluster): Promise<string> {
  if (cluster.config.security.insecure) return "";
  return (await configOfUser(cluster, { uid: 0, role: "admin" })).security.token!;
}
