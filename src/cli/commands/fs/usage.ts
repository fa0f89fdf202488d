/** `weir fs du|df`: show the masters' usage counters. Only following symbolic links takes a walk. */
import { skippedLinksOf } from "../../../api/policies.ts";
import type { LinkTargets, WalkLimits } from "../../../client/by-path/link-targets.ts";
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
import { skippedLinkLines } from "../../format/links-text.ts";
import { printNotice } from "../../progress/progress.ts";
import { printTable } from "../../format/listing.ts";
import { batchesFrom } from "../../../lib/collections/batches.ts";

/** Maximum number of inodes per usage request. */
const batchSize = 500;
/** By default, `du` stays quick, and lists nothing in the UFS. */
const quickWalk: WalkLimits = { maxEntries: 10_000, consistency: "stale" };
const fullWalk: WalkLimits = { maxEntries: 10_000_000, consistency: "linearizable" };

interface Visited {
  readonly path: string;
  readonly inode: InodeId;
  readonly kind: FileStatus["kind"];
}

type Line = Visited & InodeUsage & { readonly linked?: LinkTargets | undefined };

interface DuOptions extends CommonOptions {
  readonly depth: number;
  readonly all?: true;
  readonly bytes?: true;
  readonly followLinks?: true;
}

export function registerUsage(command: AddCommand, context: CliContext): void {
  command("du [path...]", "Show the space used and the number of files under directories", [
    "du /data",
    "du --depth 1 --all /",
  ])
    .option("-d, --depth <levels>", "Also show subdirectories down to this depth", parseNumber, 0)
    .option("-a, --all", "Show files as well as directories")
    .option("-b, --bytes", "Show exact sizes in bytes")
    .option("-L, --follow-links", "Show LINKED also for trees that are large or not loaded yet")
    .addHelpText(
      "after",
      "\nA file with several hard links counts once, under its first link. Nested mounts are included.\n`at least` means that some directories are not loaded from the UFS yet and are not counted.\nKEPT is the trash and earlier outputs of jobs. It is known for mount points and quotas.\nLINKED is what symbolic links lead to outside the tree, with each file counted once.",
    )
    .action((paths: string[], options: DuOptions) =>
      withClient(forListing(context), options, (client, output) =>
        showUsage(context, { client, output }, paths.length === 0 ? ["/"] : paths, options),
      ),
    );
  command("df", "Show what fills the cache, its free space, and the size of the namespace", [
    "df",
  ]).action((options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      await attempt(["show", "/"], () => showSpace(client, output));
    }),
  );
}

async function showUsage(
  context: CliContext,
  { client, output }: { readonly client: WeirClient; readonly output: Output },
  paths: readonly string[],
  options: DuOptions,
): Promise<void> {
  const limits = options.followLinks ? fullWalk : quickWalk;
  const linkedOf = async ({ path, kind }: Visited) => {
    if (kind !== "directory") return undefined;
    const found = await attempt(["measure", showPath(path)], () =>
      client.policies.linkTargets(path, limits),
    );
    return found.hasLinks ? found : undefined;
  };
  const tops = new Map<Visited, LinkTargets | undefined>();
  for (const path of paths) {
    const at = await attempt(["measure", path], () => Promise.resolve(parsePath(path)));
    const { inode, kind } = await attempt(["measure", path], () =>
      client.stat(at, { follow: true }),
    );
    const top = { path: at, inode, kind };
    const [usage] = options.followLinks
      ? []
      : await Array.fromAsync(usagesOf(client, entriesFrom(client, top, { depth: 0 })));
    tops.set(top, usage?.complete === false ? undefined : await linkedOf(top));
  }
  const lines = async function* (): AsyncGenerator<Line> {
    for (const [top, linked] of tops) {
      for await (const line of usagesOf(client, entriesFrom(client, top, options)))
        yield {
          ...line,
          linked: line.inode === top.inode ? linked : linked && (await linkedOf(line)),
        };
    }
  };
  const hasLinks = tops.values().some((linked) => linked !== undefined);
  const sizeText = options.bytes ? String : bytesText;
  const linkedCells = ({ linked }: Line) =>
    hasLinks
      ? [linked ? `${linked.complete ? "" : "at least "}${sizeText(linked.bytes)}` : "-"]
      : [];
  const headings = ["SIZE", "NOT PERSISTED", "KEPT", "FILES", "DIRECTORIES", "PATH"];
  await printTable(output, lines(), {
    headings: hasLinks ? headings.toSpliced(-1, 0, "LINKED") : headings,
    optional: "KEPT",
    rows: (line) => [rowOf(line, sizeText).toSpliced(-1, 0, ...linkedCells(line))],
    json: lineValue,
  });
  for (const linked of output.json ? [] : tops.values())
    for (const line of skippedLinkLines(linked?.skipped)) printNotice(context.stderr, line);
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

function lineValue({ path, kind, usage, complete, kept, linked }: Line): Record<string, unknown> {
  const targets = linked && { bytes: linked.bytes, files: linked.files, complete: linked.complete };
  const skippedLinks = skippedLinksOf(linked?.skipped);
  return { path: showPath(path), kind, ...usage, complete, kept, linked: targets, skippedLinks };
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
