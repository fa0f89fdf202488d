/** Checks the users' tokens on a worker's control port, by asking the masters. */
import type { Clock } from "../../lib/clock.ts";
import { hasCode } from "../../lib/errors.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { RpcServerOptions } from "../../rpc/tcp/calls.ts";
import type { TokenPrincipal } from "../../security/principal.ts";

const recheckMs = 5000;

/**
 * Returns the `RpcServer` callbacks that verify a token and periodically check for its revocation.
 * A token that was already verified stays accepted while the masters are unreachable.
 */
export function tokenChecks(
  masters: () => MasterConnection,
  clock: Clock,
): Required<Pick<RpcServerOptions, "verifyToken" | "isRevoked">> {
  const checks = new WeakMap<TokenPrincipal, { token: string; atMs: number }>();
  const ask = (token: string, signal?: AbortSignal) =>
    masters().call(
      masterApi.verifyToken,
      { token },
      { deadlineMs: recheckMs, idempotent: true, signal },
    );
  return {
    async verifyToken(token, signal) {
      const principal = { kind: "token", ...(await ask(token, signal)) } as const;
      checks.set(principal, { token, atMs: clock.monotonicMs() });
      return principal;
    },
    isRevoked(principal) {
      const check = checks.get(principal);
      if (check !== undefined && clock.monotonicMs() - check.atMs >= recheckMs) {
        check.atMs = clock.monotonicMs();
        ask(check.token).catch((error: unknown) => {
          if (hasCode(error, "Unauthenticated")) checks.delete(principal);
        });
      }
      return check === undefined;
    },
  };
}
