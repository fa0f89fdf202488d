/** The readiness check of a FUSE mount. */
import { hasCode } from "../lib/errors.ts";
import { durationText } from "../lib/units.ts";
import type { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";

/** Timeout of the check. It is below one second, the default timeout of a Kubernetes probe. */
const deadlineMs = 800;

/**
 * Checks that the masters can serve this mount. Returns the reason if not, and otherwise undefined.
 */
export async function whyUnusable(masters: MasterConnection): Promise<string | undefined> {
  try {
    const request = { consistency: "linearizable" } as const;
    await masters.call(masterApi.workers, request, {
      deadlineMs,
      idempotent: true,
      failsFast: true,
    });
    return undefined;
  } catch (error) {
    return hasCode(error, "Unauthenticated")
      ? "the masters reject the certificate or token of this process"
      : `no leader responds within ${durationText(deadlineMs)}`;
  }
}
