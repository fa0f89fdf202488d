/**
 * Applies a Dataset's `cacheShare`. A team's Datasets are nested in a share on their namespace's
 * directory, whose maximum the administrator sets. So their minimums and pins together never exceed it,
 * however many Datasets the team creates. The number of its shares is limited too, because the cluster's is.
 */
import { dirname } from "node:path/posix";
import type { WeirClient } from "../../../client/client.ts";
import { WeirError } from "../../../lib/errors.ts";
import { Slots } from "../../../lib/slots.ts";
import type { CacheShare } from "../../../rpc/protocol/types/cache-shares.ts";
import { type Identity, pathOf } from "./identity.ts";
import { allowedCacheOf, allowedSharesOf, type DatasetPolicy } from "./policy.ts";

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

/** Datasets are reconciled concurrently, and would all take the last share that their team may have. */
const counting = new Slots(1);

/** @throws WeirError `NotPermitted` for a new share, if the team has as many as it may */
export async function ensureDatasetShare(
  client: WeirClient,
  policy: DatasetPolicy,
  dataset: Identity,
  cacheShare: CacheShare | undefined,
): Promise<void> {
  const [path, { namespace, cluster }] = [pathOf(dataset), dataset];
  const isLimited = cacheShare !== undefined && namespace !== cluster.namespace;
  if (!isLimited || (await client.policies.get(path)).own.cacheShare !== undefined)
    return ensureShare(client, path, cacheShare);
  await counting.run(async () => {
    const shares = await client.policies.shares();
    const count = shares.filter((each) => dirname(each.path ?? "") === dirname(path)).length;
    if (count < allowedSharesOf(policy, namespace)) return ensureShare(client, path, cacheShare);
    const hint = `remove cacheShare, or the cluster's administrator can raise datasets.namespaces.${namespace}.allowedShares`;
    throw new WeirError(
      "NotPermitted",
      `Cannot give the Dataset a share of the cache: its namespace already has ${count}. Hint: ${hint}`,
    );
  });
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
