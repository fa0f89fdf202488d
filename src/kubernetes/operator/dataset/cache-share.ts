/**
 * Applies a Dataset's `cacheShare`. A team's Datasets are nested in a share on their namespace's
 * directory, whose maximum the administrator sets. So their minimums and pins together never exceed it,
 * however many Datasets the team creates.
 */
import { dirname } from "node:path/posix";
import type { WeirClient } from "../../../client/client.ts";
import type { CacheShare } from "../../../rpc/protocol/types/cache-shares.ts";
import { type Identity, pathOf } from "./identity.ts";
import { allowedCacheOf, type DatasetPolicy } from "./policy.ts";

/** Gives a team's directory the maximum that the policy allows. Call it before the Dataset's own. */
export async function ensureNamespaceShare(
  client: WeirClient,
  policy: DatasetPolicy,
  dataset: Identity,
): Promise<void> {
  if (dataset.namespace === dataset.cluster.namespace) return;
  const maxBytes = allowedCacheOf(policy, dataset.namespace);
  const share = maxBytes === undefined ? undefined : { minBytes: undefined, maxBytes };
  await ensureShare(client, dirname(pathOf(dataset)), share);
}

export async function ensureShare(
  client: WeirClient,
  path: string,
  cacheShare: CacheShare | undefined,
): Promise<void> {
  const current = (await client.policies.get(path)).own.cacheShare;
  if (current?.minBytes === cacheShare?.minBytes && current?.maxBytes === cacheShare?.maxBytes)
    return;
  if (cacheShare === undefined) await client.policies.clear(path, ["cacheShare"]);
  else await client.policies.set(path, { cacheShare });
}
