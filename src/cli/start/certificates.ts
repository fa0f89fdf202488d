/** Renews the certificates of a running local cluster. */
import type { Config } from "../../lib/config/config.ts";
import { toWeirError } from "../../lib/errors.ts";
import type { Clock } from "../../lib/clock.ts";
import { ensureCredentials } from "../../security/tls/authority.ts";

const checkIntervalMs = 3_600_000;

/** Renews certificates periodically until the returned function is called. */
export function keepRenewing(options: {
  readonly config: Config;
  readonly clock: Pick<Clock, "after">;
  readonly onError: (message: string) => void;
}): () => void {
  const { config, clock, onError } = options;
  const check = () => {
    cancel = clock.after(checkIntervalMs, check);
    ensureCredentials(config.security.certsDir, config.clusterName).catch((error: unknown) =>
      onError(toWeirError(error, "Cannot renew certificates").message),
    );
  };
  let cancel = clock.after(checkIntervalMs, check);
  return () => cancel();
}
