/** Issues and renews the certificates of a local cluster. */
import { hostname } from "node:os";
import type { Config } from "../../lib/config/config.ts";
import { toWeirError } from "../../lib/errors.ts";
import type { Clock } from "../../lib/clock.ts";
import { isLoopback } from "../../metrics/scrape-access.ts";
import { isWildcard } from "../../lib/os/url-host.ts";
import { ensureCredentials } from "../../security/tls/authority.ts";

const checkIntervalMs = 3_600_000;

/** Issues the missing and due certificates. The gateway's is valid for the URLs that it announces. */
export async function ensureLocalCredentials({
  security,
  clusterName,
  gateway: { host, publicUrl, s3PublicUrl },
}: Config): Promise<void> {
  const urls = [publicUrl, s3PublicUrl].flatMap((url) => (url?.startsWith("https:") ? url : []));
  const hosts = [
    ...(isWildcard(host) ? [hostname(), "localhost", "127.0.0.1"] : [host]),
    ...urls.map((url) => new URL(url).hostname.replace(/^\[|\]$/g, "")),
  ];
  // On loopback, the gateway uses plain HTTP.
  await ensureCredentials(security.certsDir, clusterName, isLoopback(host) ? [] : hosts);
}

/** Renews certificates periodically until the returned function is called. */
export function keepRenewing(options: {
  readonly config: Config;
  readonly clock: Pick<Clock, "after">;
  readonly onError: (message: string) => void;
}): () => void {
  const { config, clock, onError } = options;
  const check = () => {
    cancel = clock.after(checkIntervalMs, check);
    ensureLocalCredentials(config).catch((error: unknown) =>
      onError(toWeirError(error, "Cannot renew certificates").message),
    );
  };
  let cancel = clock.after(checkIntervalMs, check);
  return () => cancel();
}
