/** Issues and renews the certificates of a local cluster. */
import { hostname } from "node:os";
import type { Config } from "../../lib/config/config.ts";
import { toWeirError } from "../../lib/errors.ts";
import type { Clock } from "../../lib/clock.ts";
import { isLoopback } from "../../metrics/scrape-access.ts";
import { isWildcard } from "../../lib/os/url-host.ts";
import { ensureCredentials } from "../../security/tls/authority.ts";

const checkIntervalMs = 3_600_000;

/** Issues the missing and due certificates. Each is valid for the URLs that its role announces. */
export async function ensureLocalCredentials({
  security,
  clusterName,
  gateway: { host, publicUrl, s3PublicUrl },
  metrics,
}: Config): Promise<void> {
  const urls = [publicUrl, s3PublicUrl].flatMap((url) => (url?.startsWith("https:") ? url : []));
  const published = urls.map((url) => new URL(url).hostname.replace(/^\[|\]$/g, ""));
  const [gateway, scraped] = [hostsFor(host, published), hostsFor(metrics.host, [])];
  const hosts = { gateway, master: scraped, worker: scraped, mount: scraped };
  await ensureCredentials(security.certsDir, clusterName, hosts);
}

/** Returns the names of a server that listens on `host`. On loopback, it uses plain HTTP. */
function hostsFor(host: string, published: readonly string[]): string[] {
  if (isLoopback(host)) return [];
  return [...(isWildcard(host) ? [hostname(), "localhost", "127.0.0.1"] : [host]), ...published];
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
