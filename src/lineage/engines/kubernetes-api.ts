/**
 * Requests to the API server of Kubernetes, within one namespace, over TLS and with a bearer token.
 *
 * Source: "Accessing the Kubernetes API from a Pod" and "Kubernetes API Concepts" of its
 * documentation.
 */
import { readFile } from "node:fs/promises";
import { isIPv6 } from "node:net";
import { join } from "node:path";
import type { Dispatcher } from "undici";
import { timeoutSignal } from "../../lib/clock.ts";
import type { EngineConfig } from "../../lib/config/engine-config.ts";
import { type ErrorCode, WeirError } from "../../lib/errors.ts";
import { engineTimeoutMs } from "./engine.ts";

export type ApiSettings = Pick<EngineConfig<"kubernetes">, "server" | "namespace" | "accountDir">;

export interface ApiCall {
  readonly method: "GET" | "POST" | "DELETE";
  readonly resource: keyof typeof groups;
  readonly query?: Readonly<Record<string, string>>;
  readonly body?: object;
}

const groups = { jobs: "apis/batch/v1", pods: "api/v1" } as const;

/** Connection pools, by trusted CA certificate. */
const agents = new Map<string, Dispatcher>();
/** Matches the X.509 verification error codes of Node's TLS module. */
const certificateErrorCode = /CERT|^UNABLE_TO_|^INVALID_(CA|PURPOSE)$|^PATH_LENGTH_EXCEEDED$/;

/** Hints for the HTTP statuses that a retry cannot fix. */
const hints: Readonly<Record<number, string>> = {
  400: "settings that make a valid Job",
  401: "a valid token in worker.engine.accountDir",
  403: "an account that may create, list and deletecollection jobs, and list pods, within its quota",
  404: "a worker.engine.namespace that exists",
  422: "settings that make a valid Job",
};

/**
 * Sends a request and returns the parsed response body.
 * @throws WeirError `ConfigInvalid` for a rejected request or certificate; otherwise `Unavailable`
 */
export async function callApi(
  settings: ApiSettings,
  { method, resource, query, body }: ApiCall,
): Promise<unknown> {
  const server = (settings.server ?? serverOfPod()).replace(/\/$/, "");
  const namespace = settings.namespace ?? (await accountFile(settings, "namespace"));
  const url = new URL(`${server}/${groups[resource]}/namespaces/${namespace}/${resource}`);
  url.search = new URLSearchParams(query).toString();
  // Read the token each time, because the kubelet rotates it.
  const authorization = `Bearer ${await accountFile(settings, "token")}`;
  const ca = await accountFile(settings, "ca.crt");
  const { Agent, request } = await import("undici");
  if (!agents.has(ca)) agents.set(ca, new Agent({ connect: { ca } }));
  const failure = (code: ErrorCode, reason: string, cause?: unknown) =>
    new WeirError(code, `Cannot use Kubernetes at "${server}" (worker.engine): ${reason}`, {
      cause,
    });
  let status: number;
  let parsed: { readonly message?: string };
  try {
    const response = await request(url, {
      method,
      dispatcher: agents.get(ca)!,
      headers: { authorization, accept: "application/json", "content-type": "application/json" },
      body: JSON.stringify(body),
      signal: timeoutSignal(engineTimeoutMs),
    });
    status = response.statusCode;
    parsed = (await response.body.json()) as typeof parsed;
  } catch (cause) {
    const { message, code = "" } = cause as NodeJS.ErrnoException;
    if (!certificateErrorCode.test(code)) throw failure("Unavailable", message, cause);
    throw failure(
      "ConfigInvalid",
      `${message}; expected its ca.crt in worker.engine.accountDir`,
      cause,
    );
  }
  if (status < 300) return parsed;
  const detail = parsed.message ?? `status ${status}`;
  const hint = hints[status];
  throw hint === undefined
    ? failure("Unavailable", detail)
    : failure("ConfigInvalid", `${detail}; expected ${hint}`);
}

function serverOfPod(): string {
  const { KUBERNETES_SERVICE_HOST: host, KUBERNETES_SERVICE_PORT: port = "443" } = process.env;
  if (host !== undefined) return `https://${isIPv6(host) ? `[${host}]` : host}:${port}`;
  throw new WeirError(
    "ConfigInvalid",
    "Cannot find Kubernetes: this worker is not in a pod; expected the address of its API in worker.engine.server",
  );
}

async function accountFile({ accountDir }: ApiSettings, name: string): Promise<string> {
  try {
    return (await readFile(join(accountDir, name), "utf8")).trim();
  } catch (cause) {
    throw new WeirError(
      "ConfigInvalid",
      `Cannot use "worker.engine.accountDir" "${accountDir}": "${name}" cannot be read there; expected the token, ca.crt and namespace of a service account`,
      { cause },
    );
  }
}
