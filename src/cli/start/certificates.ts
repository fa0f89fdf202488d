/** Creates and renews the certificates of a local cluster. */
import type { Config } from "../../lib/config/config.ts";
import { toWeirError } from "../../lib/errors.ts";
import type { Clock } from "../../lib/clock.ts";

const checkIntervalMs = 3_600_000;

/** Creates missing certificates and renews aging ones. Returns whether any was written. */
export async function renewCertificates({ security, clusterName }: Config): Promise<boolean> {
  const { ensureCredentials } = await import("../../security/authority.ts");
  return await ensureCredentials(security.certsDir, clusterName);
}

/** Renews certificates periodically until the returned function is called. */
export function keepRenewing(options: {
  readonly config: Config;
  readonly clock: Pick<Clock, "after">;
  readonly onRenewed: () => void;
  readonly onError: (message: string) => void;
}): () => void {
  const { config, clock, onRenewed, onError } = options;
  const check = () => {
    cancel = clock.after(checkIntervalMs, check);
    renewCertificates(config)
      .then((isRenewed) => (isRenewed ? onRenewed() : undefined))
      .catch((error: unknown) => onError(toWeirError(error, "Cannot renew certificates").message));
  };
  let cancel = clock.after(checkIntervalMs, check);
  return () => cancel();
}
