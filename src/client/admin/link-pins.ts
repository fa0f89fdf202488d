/** Pins and unpins the targets of a pinned tree's symbolic links; see rpc/inode-rules/pin-sources.ts. */
import pMap from "p-map";
import { partsOf, toWeirError, undefinedOn } from "../../lib/errors.ts";
import { type InodeId, isDataSetId } from "../../lib/ids.ts";
import { pinSourcesOf, setPinSources } from "../../rpc/inode-rules/pin-sources.ts";
import { oneSkipped, sumSkipped } from "../../rpc/protocol/links.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { PathPolicy, Pin } from "../../rpc/protocol/path-policy.ts";
import type { LinkTargets } from "../by-path/link-targets.ts";
import type { Paths } from "../paths.ts";

export type PinnedLinks = Pick<LinkTargets, "skipped" | "complete">;

const commandsAtOnce = 16;

export async function ownPinOf(paths: Paths, inode: InodeId): Promise<Pin | undefined> {
  return (await paths.read(masterApi.policyOf, { inode, consistency: "linearizable" })).own.pin;
}

/** Adds `source` to the pins of the targets. A target that was pinned directly keeps its medium. */
export async function pinTargets(
  paths: Paths,
  { source, pin }: { readonly source: InodeId; readonly pin: Pin },
  { targets, skipped, complete }: LinkTargets,
): Promise<PinnedLinks> {
  const pinOne = async (inode: InodeId) => {
    if (isDataSetId(inode)) return "its target is in a data set, which is pinned as a whole";
    const before = await ownPinOf(paths, inode);
    const sources = pinSourcesOf(inode, before);
    const { medium } = sources.includes(inode) ? before! : pin;
    await paths.execute(
      setPinSources(inode, medium, [...sources, source]),
      "Cannot pin its target",
    );
    return undefined;
  };
  const reasonOf = (thrown: unknown) => partsOf(toWeirError(thrown, "Cannot pin").message).reason;
  const each = async ({ path, target, status }: LinkTargets["targets"][number]) => {
    const reason = await pinOne(status.inode).catch(reasonOf);
    if (reason !== undefined) skipped = sumSkipped(skipped, oneSkipped({ path, target, reason }));
  };
  await pMap(targets, each, { concurrency: commandsAtOnce });
  return { skipped, complete };
}

/** Removes `source` from the pins among `policies`, except from those of the `kept` inodes. */
export async function unpinTargets(
  paths: Paths,
  source: InodeId,
  policies: AsyncIterable<{ readonly inode: InodeId; readonly policy: PathPolicy }>,
  kept: ReadonlySet<InodeId> = new Set(),
): Promise<void> {
  const each = async ({ inode, policy: { pin } }: { inode: InodeId; policy: PathPolicy }) => {
    if (pin?.sources?.includes(source) !== true || kept.has(inode)) return;
    const command = setPinSources(
      inode,
      pin.medium,
      pin.sources.filter((id) => id !== source),
    );
    await paths
      .execute(command, "Cannot unpin the target of a link")
      .catch(undefinedOn("NotFound"));
  };
  await pMap(policies, each, { concurrency: commandsAtOnce });
}
