/** `weir fs shares`: shows the shares of the cache and their use. */
import { cacheShareOf } from "../../../api/policies.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import type { ShareInfo } from "../../../rpc/protocol/types/cache-shares.ts";
import { withPaths } from "../../attempt.ts";
import type { AddCommand, CliContext, CommonOptions } from "../../context.ts";
import { printTable } from "../../format/listing.ts";
import { showPath } from "../../paths.ts";

export function registerCacheShares(command: AddCommand, context: CliContext): void {
  command("shares", "Show the shares of the cache and their use", ["shares"])
    .addHelpText("after", "\nSet one with: weir policy set PATH --cache-min SIZE --cache-max SIZE")
    .action((options: CommonOptions) =>
      withPaths(context, options, ["show the shares of", "/"], async (client, output) => {
        await printTable(output, await client.policies.shares(), {
          headings: ["PATH", "MIN", "MAX", "USED", "PINNED", "DIRTY", "EVICTED", "ID"],
          empty: "No directory has a share of the cache",
          rows: (share) => [rowOf(share)],
          json: cacheShareOf,
        });
      }),
    );
}

function rowOf(share: ShareInfo): string[] {
  const { id, path, limits, usedBytes, pinnedBytes, dirtyBytes, evictedBytes } = share;
  const limitText = (bytes: number | undefined) => (bytes === undefined ? "-" : bytesText(bytes));
  const reduced = share.isOvercommitted ? ` (reduced to ${bytesText(share.reservedBytes)})` : "";
  return [
    path === undefined ? "(deleted)" : showPath(path),
    limitText(limits.minBytes) + reduced,
    limitText(limits.maxBytes),
    ...[usedBytes, pinnedBytes, dirtyBytes, evictedBytes].map((bytes) => bytesText(bytes)),
    String(id),
  ];
}
