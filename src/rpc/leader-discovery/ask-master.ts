/** Calls one master for a status report, and tells a master that is down from a silent one. */
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { RpcClient } from "../tcp/client.ts";
import type { Method } from "../tcp/method.ts";

/** Makes a read-only call. Returns its error instead of throwing it. */
export async function askMaster<Q, S>(
  master: RpcClient,
  method: Method<Q, S>,
  request: Q,
  deadlineMs: number,
): Promise<S | WeirError> {
  const endMs = performance.now() + deadlineMs;
  const ask = () =>
    master
      .call(method, request, { deadlineMs: endMs - performance.now() })
      .catch((thrown: unknown) => toWeirError(thrown, "Cannot query a master"));
  const first = await ask();
  // The end of an old connection does not show whether the master still listens. A new one does.
  const isUnclear = first instanceof WeirError && first.code === "Unavailable" && !isDown(first);
  return isUnclear ? ask() : first;
}

/**
 * Returns whether a response shows that nothing listens at the master's address. A timeout proves
 * nothing, and the kernel accepts connections for a stalled process.
 */
export function isDown(response: unknown): boolean {
  if (!(response instanceof Error)) return false;
  const { code, cause } = response as NodeJS.ErrnoException;
  return code === "ECONNREFUSED" || code === "ENOTFOUND" || isDown(cause);
}
