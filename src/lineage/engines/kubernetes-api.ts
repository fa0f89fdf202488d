/** Calls the Kubernetes API with the account in `worker.engine`, and explains failures. */
import { readFile } from "node:fs/promises";
import { isIPv6 } from "node:net";
import { join } from "node:path";
import type { Kubernetes } from "../../kubernetes/client.ts";
import type { EngineConfig } from "../../lib/config/engine-config.ts";
import { type ErrorCode, WeirError } from "../../lib/errors.ts";
import { decodeText } from "../../lib/user-text.ts";

export type ApiSettings = Pick<EngineConfig<"kubernetes">, "server" | "namespace" | "accountDir">;

/** Matches the X.509 verification error codes of Node's TLS module. */
const certificateErrorCode = /CERT|^UNABLE_TO_|^INVALID_(CA|PURPOSE)$|^PATH_LENGTH_EXCEEDED$/;

/** Hints for the failures that a retry cannot fix. */
const hints: Partial<Record<ErrorCode, string>> = {
  InvalidArgument: "settings that make a valid Job",
  Unauthenticated: "a valid token in worker.engine.accountDir",
  PermissionDenied: "an account that may create, list and deletecollection jobs, and list pods",
  NotFound: "a worker.engine.namespace that exists",
};

/**
 * Runs `call` with a client. An error with the code `temporary` is reported as retryable.
 * @throws WeirError `ConfigInvalid` for a rejected request or certificate; otherwise `Unavailable`
 */
export async function callApi<T>(
  settings: ApiSettings,
  call: (api: Kubernetes) => Promise<T>,
  temporary?: ErrorCode,
): Promise<T> {
  const server = (settings.server ?? serverOfPod()).replace(/\/$/, "");
  const namespace = settings.namespace ?? (await accountFile(settings, "namespace"));
  // Read the token each time, because the kubelet rotates it.
  const token = await accountFile(settings, "token");
  const ca = await accountFile(settings, "ca.crt");
  // The library is large, and most workers never need it.
  const { connectWithToken, kubernetesError } = await import("../../kubernetes/client.ts");
  try {
    return await call(connectWithToken({ server, namespace, token, ca }));
  } catch (cause) {
    const operation = `Cannot use Kubernetes at "${server}" (worker.engine)`;
    const { code, message } = kubernetesError(cause, operation);
    // The library uses fetch, which wraps the error of the connection.
    const failure = (cause as { cause?: { code?: unknown } }).cause;
    const hint = certificateErrorCode.test(String(failure?.code))
      ? "its ca.crt in worker.engine.accountDir"
      : hints[code];
    throw hint === undefined || code === temporary
      ? new WeirError("Unavailable", message, { cause })
      : new WeirError("ConfigInvalid", `${message}; expected ${hint}`, { cause });
  }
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
    return decodeText(await readFile(join(accountDir, name)), `Cannot read "${name}"`).trim();
  } catch (cause) {
    throw new WeirError(
      "ConfigInvalid",
      `Cannot use "worker.engine.accountDir" "${accountDir}": "${name}" cannot be read there; expected the token, ca.crt and namespace of a service account`,
      { cause },
    );
  }
}
