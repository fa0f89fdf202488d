/** Unpins the targets of symbolic links after the pinned tree with those links was deleted. */
import { pagesOf } from "../../lib/collections/pages.ts";
import type { InodeId } from "../../lib/ids.ts";
import { pinSourcesOf, setPinSources } from "../../rpc/inode-rules/pin-sources.ts";
import { policiesPage } from "../reads/listings.ts";
import { type LeaderContext, repeatWhileLeading } from "../runtime/leader-loop.ts";
import { ownPolicy } from "../state/core/path-policies.ts";
import { inodeOf, treeOf } from "../state/core/queries.ts";

const policiesPerPage = 200;

/** Runs for one leader term. It reads the policies only when the number of pins has changed. */
export function startLinkPinSweeper(context: LeaderContext): void {
  let sweptPins = 0;
  void repeatWhileLeading(context, {
    operation: "Cannot unpin the targets of deleted links",
    pauseMs: 1000,
    step: async () => {
      const pins = treeOf(context.reader)?.pins ?? 0;
      if (pins !== sweptPins && pins > 0) await sweep(context);
      sweptPins = pins;
    },
  });
}

async function sweep({ reader, propose, leaderTerm }: LeaderContext): Promise<void> {
  const pinOf = (id: InodeId) => {
    const inode = inodeOf(reader, id);
    return inode && ownPolicy(reader, inode)?.pin;
  };
  const isPinned = (id: InodeId) => pinSourcesOf(id, pinOf(id)).includes(id);
  const pages = pagesOf(
    (after?: InodeId) => policiesPage(reader, { after, limit: policiesPerPage }),
    ({ policies, more }) => (more ? policies.at(-1)?.inode : undefined),
  );
  for await (const { policies } of pages) {
    const commands = policies.flatMap(({ inode }) => {
      const { medium, sources = [] } = pinOf(inode) ?? {};
      const left = sources.filter(isPinned);
      return left.length === sources.length ? [] : setPinSources(inode, medium, left);
    });
    if (commands.length > 0) await propose(commands, leaderTerm.signal);
  }
}
