/** `weir fs du|df`: show the masters' usage counters, without walking the tree. */
import type { WeirClient } from "../../../client/client.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { FileStatus, InodeUsage } from "../../../rpc/protocol/namespace.ts";
import { attempt } from "../../attempt.ts";
import { type CliContext, type CommonOptions, withClient, type AddCommand } from "../../context.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { printResult, countText, type Output, sheet, table } from "../../format/output.ts";
import { joinPath, parsePath, showPath } from "../../paths.ts";
import { parseNumber } from "../../format/units.ts";

/** Maximum number of inodes per usage request. */
const batchSize = 500;

interface Line extends InodeUsage {
  readonly path: string;
  readonly kind: FileStatus["kind"];
}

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
        withClient(context, options, async (client, output) => {
          const lines: Line[] = [];
          for (const path of paths.length === 0 ? ["/"] : paths) {
            await attempt(["measure", path], async () => {
              const at = parsePath(path);
              const { inode, kind } = await client.stat(at, { follow: true });
              const depth = kind === "directory" ? options.depth : 0;
              const below = { depth, all: options.all === true };
              lines.push(...(await usagesBelow(client, { path: at, inode, kind }, below)));
            });
          }
          printResult(output, lines.map(lineValue), () =>
            duTable(lines, options.bytes ? String : bytesText),
          );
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

/** Returns the usage of a path and its descendants down to `depth`, in pre-order. */
async function usagesBelow(
  client: WeirClient,
  top: { readonly path: string; readonly inode: InodeId; readonly kind: FileStatus["kind"] },
  { depth, all }: { readonly depth: number; readonly all: boolean },
): Promise<Line[]> {
  const found = [top];
  if (depth > 0) {
    for await (const { name, status } of client.list(top.path, { namesOnly: true })) {
      if (status.kind !== "directory" && !all) continue;
      found.push({ path: joinPath(top.path, name), inode: status.inode, kind: status.kind });
    }
  }
  const lines = await usagesOf(client, found);
  if (depth <= 1) return lines;
  const deeper: Line[] = lines.slice(0, 1);
  for (const line of lines.slice(1)) {
    if (line.kind !== "directory") deeper.push(line);
    else deeper.push(...(await usagesBelow(client, line, { depth: depth - 1, all })));
  }
  return deeper;
}

/** Fetches usage in batches, omitting inodes that were deleted meanwhile. */
async function usagesOf(
  client: WeirClient,
  entries: readonly { path: string; inode: InodeId; kind: FileStatus["kind"] }[],
): Promise<Line[]> {
  const lines: Line[] = [];
  for (let from = 0; from < entries.length; from += batchSize) {
    const page = entries.slice(from, from + batchSize);
    const usages = await client.policies.usageOf(page.map(({ inode }) => inode));
    const byInode = new Map(usages.map((each) => [each.inode, each]));
    for (const each of page) {
      const usage = byInode.get(each.inode);
      if (usage !== undefined) lines.push({ ...each, ...usage });
    }
  }
  return lines;
}

function lineValue({ path, kind, usage, complete, kept }: Line): Record<string, unknown> {
  return { path: showPath(path), kind, ...usage, complete, kept };
}

function duTable(lines: readonly Line[], sizeText: (bytes: number) => string): string {
  const hasKept = lines.some(({ kept }) => kept !== undefined);
  return table(
    ["SIZE", "NOT PERSISTED", ...(hasKept ? ["KEPT"] : []), "FILES", "DIRECTORIES", "PATH"],
    lines.map(({ path, kind, usage, complete, kept }) => [
      `${complete ? "" : "at least "}${sizeText(usage.bytes)}`,
      sizeText(usage.unpersistedBytes),
      ...(hasKept ? [kept === undefined ? "-" : sizeText(kept.bytes)] : []),
      kind === "directory" ? countText(usage.files) : "-",
      kind === "directory" ? countText(usage.directories) : "-",
      showPath(path),
    ]),
  );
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
