/** `weir fs du|df`: show the masters' usage counters, without walking the tree. */
import type { WeirClient } from "../../../client/client.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { FileStatus, InodeUsage } from "../../../rpc/protocol/namespace.ts";
import { attempt, operationError } from "../../attempt.ts";
import {
  type CliContext,
  type CommonOptions,
  withClient,
  type AddCommand,
  forListing,
} from "../../context.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { printResult, countText, type Output, sheet } from "../../format/output.ts";
import { joinPath, parsePath, showPath } from "../../paths.ts";
import { parseNumber } from "../../format/units.ts";
import { printTable } from "../../format/listing.ts";
import { batchesFrom } from "../../../lib/collections/batches.ts";

/** Maximum number of inodes per usage request. */
const batchSize = 500;

interface Visited {
  readonly path: string;
  readonly inode: InodeId;
  readonly kind: FileStatus["kind"];
}

type Line = Visited & InodeUsage;

export function registerUsage(command: AddCommand, context: CliContext): void {
  command("du [path...]", "Show the space used and the number of files under directories", [
    "du /data",
    "du --depth 1 --all /",
  ])
    .option("-d, --depth <levels>", "Also show subdirectories down to this depth", parseNumber, 0)
    .option("-a, --all", "Show files as well as directories")
    .option("-b, --bytes", "Show exact sizes in bytes")
    .addHelpText(
      "after",
      "\nA file with several hard links counts once, under its first link. Nested mounts are included.\n`at least` means that some directories are not loaded from the UFS yet and are not counted.\nKEPT is the trash and earlier outputs of jobs. It is known for mount points and quotas.",
    )
    .action(
      (paths: string[], options: CommonOptions & { depth: number; all?: true; bytes?: true }) =>
        withClient(forListing(context), options, async (client, output) => {
          const tops: Visited[] = [];
          for (const path of paths.length === 0 ? ["/"] : paths) {
            await attempt(["measure", path], async () => {
              const at = parsePath(path);
              const { inode, kind } = await client.stat(at, { follow: true });
              tops.push({ path: at, inode, kind });
            });
          }
          const visited = async function* () {
            for (const top of tops) yield* entriesFrom(client, top, options);
          };
          await printTable(output, usagesOf(client, visited()), {
            headings: ["SIZE", "NOT PERSISTED", "KEPT", "FILES", "DIRECTORIES", "PATH"],
            optional: "KEPT",
            rows: (line) => [rowOf(line, options.bytes ? String : bytesText)],
            json: lineValue,
          });
        }),
    );
  command("df", "Show what fills the cache, its free space, and the size of the namespace", [
    "df",
  ]).action((options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      await attempt(["show", "/"], () => showSpace(client, output));
    }),
  );
}

/** Yields a path and its descendants down to `depth`, in pre-order. */
async function* entriesFrom(
  client: WeirClient,
  top: Visited,
  { depth, all = false }: { readonly depth: number; readonly all?: boolean },
): AsyncGenerator<Visited> {
  yield top;
  if (depth <= 0 || top.kind !== "directory") return;
  for await (const { name, status } of childrenOf(client, top.path)) {
    const child = { path: joinPath(top.path, name), inode: status.inode, kind: status.kind };
    if (child.kind === "directory") yield* entriesFrom(client, child, { depth: depth - 1, all });
    else if (all) yield child;
  }
}

async function* childrenOf(client: WeirClient, path: string) {
  try {
    yield* client.list(path, { namesOnly: true });
  } catch (error) {
    throw operationError(["measure", showPath(path)], error);
  }
}

/** Fetches usage in batches, omitting inodes that were deleted meanwhile. */
async function* usagesOf(
  client: WeirClient,
  visited: AsyncIterable<Visited>,
): AsyncGenerator<Line> {
  for await (const batch of batchesFrom(visited, batchSize)) {
    const usages = await attempt(["measure", showPath(batch[0]!.path)], () =>
      client.policies.usageOf(batch.map(({ inode }) => inode)),
    );
    const byInode = new Map(usages.map((each) => [each.inode, each]));
    for (const each of batch) {
      const usage = byInode.get(each.inode);
      if (usage !== undefined) yield { ...each, ...usage };
    }
  }
}

function lineValue({ path, kind, usage, complete, kept }: Line): Record<string, unknown> {
  return { path: showPath(path), kind, ...usage, complete, kept };
}

function rowOf({ path, kind, usage, complete, kept }: Line, sizeText: (bytes: number) => string) {
  return [
    `${complete ? "" : "at least "}${sizeText(usage.bytes)}`,
    sizeText(usage.unpersistedBytes),
    kept === undefined ? "-" : sizeText(kept.bytes),
    kind === "directory" ? countText(usage.files) : "-",
    kind === "directory" ? countText(usage.directories) : "-",
    showPath(path),
  ];
}

async function showSpace(client: WeirClient, output: Output): Promise<void> {
  const { inodes, capacityBytes, cache } = await client.inodes.statFs();
  const { pinnedBytes = 0, dirtyBytes = 0, deletedBytes = 0, cachedBytes = 0 } = cache ?? {};
  const hasMoreDeleted = cache?.hasMoreDeleted === true;
  const usedBytes = pinnedBytes + dirtyBytes + deletedBytes + cachedBytes;
  const freeBytes = Math.max(0, capacityBytes - usedBytes);
  const { usage, complete, kept } = await client.policies.usage("/");
  const value = {
    capacityBytes,
    usedBytes,
    pinnedBytes,
    dirtyBytes,
    deletedBytes,
    hasMoreDeleted,
    cachedBytes,
    freeBytes,
    inodes,
  };
  printResult(output, { ...value, namespace: { ...usage, complete, kept } }, () =>
    sheet([
      ["tiers", bytesText(capacityBytes)],
      ["pinned", bytesText(pinnedBytes)],
      ["dirty", `${hasMoreDeleted ? "at most " : ""}${bytesText(dirtyBytes)}`],
      ["deleted", `${hasMoreDeleted ? "at least " : ""}${bytesText(deletedBytes)}`],
      ["cached", bytesText(cachedBytes)],
      ["free", bytesText(freeBytes)],
      ["inodes", countText(inodes)],
      ["content", `${complete ? "" : "at least "}${bytesText(usage.bytes)}`],
      ["not persisted", bytesText(usage.unpersistedBytes)],
      ["trash and history", kept && bytesText(kept.bytes)],
    ]),
  );
}
