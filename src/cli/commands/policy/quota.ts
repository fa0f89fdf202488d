/** `weir fs quota`: shows quotas and their usage. */
import type { WeirClient } from "../../../client/client.ts";
import type { KeptUsage, Quota, Usage } from "../../../rpc/protocol/namespace.ts";
import { withPaths } from "../../attempt.ts";
import type { AddCommand, CliContext, CommonOptions } from "../../context.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { countText } from "../../format/output.ts";
import { parsePath, showPath } from "../../paths.ts";
import { printTable } from "../../format/listing.ts";
import { sortedByPath } from "../../../lib/collections/scratch-database.ts";

/** A directory's quota and current usage. */
interface Limit {
  readonly path: string;
  readonly quota: Quota;
  readonly usage: Usage;
  readonly complete: boolean;
  readonly kept?: KeptUsage | undefined;
}

export function registerQuota(command: AddCommand, context: CliContext): void {
  command(
    "quota [path]",
    "Show quotas and their usage: those that apply to a path, or all (admins only)",
    ["quota", "quota /data/a"],
  )
    .addHelpText("after", "\nSet one with: weir policy set PATH --quota-bytes SIZE")
    .action((path: string | undefined, options: CommonOptions) =>
      withPaths(context, options, ["show the quotas of", path ?? "/"], async (client, output) => {
        const limits =
          path === undefined
            ? sortedByPath(allLimits(client))
            : await limitsOf(client, parsePath(path));
        await printTable(output, limits, {
          headings: ["PATH", "BYTES", "USED", "INODES", "USED", "KEPT"],
          optional: "KEPT",
          rows: (limit) => [rowOf(valueOf(limit))],
          json: valueOf,
        });
      }),
    );
}

async function* allLimits(client: WeirClient): AsyncGenerator<Limit> {
  for await (const { path, inode, policy } of client.policies.all()) {
    if (policy.quota === undefined || path === "") continue;
    const [found] = await client.policies.usageOf([inode]);
    if (found !== undefined) yield { path, quota: policy.quota, ...found };
  }
}

/** Returns the quotas of a path and its ancestors, nearest first. */
async function limitsOf(client: WeirClient, path: string): Promise<Limit[]> {
  const limits: Limit[] = [];
  for (let at = path; ; at = at.slice(0, Math.max(1, at.lastIndexOf("/")))) {
    const { own } = await client.policies.get(at);
    if (own.quota !== undefined) {
      limits.push({ path: at, quota: own.quota, ...(await client.policies.usage(at)) });
    }
    if (at === "/") return limits;
  }
}

function valueOf({ path, quota, usage, complete, kept }: Limit) {
  return {
    path: showPath(path),
    bytes: quota.bytes,
    usedBytes: usage.bytes,
    inodes: quota.inodes,
    usedInodes: usage.files + usage.directories,
    complete,
    kept,
  };
}

function rowOf(value: ReturnType<typeof valueOf>): string[] {
  const { path, bytes, usedBytes, inodes, usedInodes, complete, kept } = value;
  return [
    path,
    bytes === undefined ? "-" : bytesText(bytes),
    `${complete ? "" : "at least "}${bytesText(usedBytes)}`,
    inodes === undefined ? "-" : countText(inodes),
    countText(usedInodes),
    kept === undefined ? "-" : bytesText(kept.bytes),
  ];
}
