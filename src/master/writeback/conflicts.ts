/** Builds the commands that resolve write-back conflicts, and lists recorded conflicts. */
import type { MountId, WritebackOpId } from "../../lib/ids.ts";
import { decode } from "../../lib/codec/schema.ts";
import { isExchangePath, isKeptPath } from "../../lib/reserved-names.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { ConflictInfo, ConflictKind, UfsObstacle } from "../../rpc/protocol/conflicts.ts";
import { maxExamples, newProblem, type Problem } from "../../rpc/protocol/problems.ts";
import { linkAt, NameTracker, nameOf } from "../state/conflicts/conflicts.ts";
import { conflictPrefix, treeOpIdsKey } from "../state/core/keys.ts";
import { treeOpIds } from "../state/core/records/tree-ops.ts";
import { conflict, type WritebackOp } from "../state/core/records/writeback.ts";
import { ancestorsOf, mountOf, nextId, pathOf, treeOpOf } from "../state/core/queries.ts";
import { prefixRange, type StateReader } from "../metastore/types.ts";
import type { UfsObserver } from "../ufs-sync/observer.ts";
import { pendingWritebackOps } from "../reads/listings.ts";

const pageLength = 1000;

/**
 * Builds the command that resolves a conflict. The command lists the affected queued operations, so
 * that the state machine does not have to scan a long queue.
 */
export async function conflictCommand(
  reader: StateReader,
  op: WritebackOp,
  obstacle: UfsObstacle,
): Promise<Command> {
  return {
    kind: "ufsConflict",
    op: op.id,
    obstacle,
    ...(await scanFor(reader, op, obstacle.path)),
  };
}

/** Searches the queue for the operations that involve a path of `op`. */
export async function scanFor(
  reader: StateReader,
  op: WritebackOp,
  path: string,
  { from = 0 } = {},
): Promise<{ affected: WritebackOpId[]; scannedUpTo: WritebackOpId }> {
  const scannedUpTo = (nextId(reader, "WritebackOp") - 1) as WritebackOpId;
  const tracker = new NameTracker(path);
  const affected: WritebackOpId[] = [];
  for await (const each of pendingWritebackOps(reader, op.mountId)) {
    if (each.id > scannedUpTo) break;
    if (each.id < from) continue;
    // Skip earlier failed operations: renames may have run since, making their paths outdated.
    if (each.id < op.id && each.failed !== undefined && !each.failed.keepsPlace) continue;
    if (tracker.step(each) !== undefined) affected.push(each.id);
  }
  return { affected, scannedUpTo };
}

/**
 * Syncs a path after a conflict, so that the version written directly to the UFS becomes visible.
 * Errors are ignored, because the next sync of the directory has the same effect.
 */
export function resync(
  { reader, observer }: { readonly reader: StateReader; readonly observer: UfsObserver },
  { mountId, path }: { readonly mountId: MountId; readonly path: string },
  signal: AbortSignal,
): void {
  const link = linkAt(reader, { mountId }, path);
  if (link === undefined || path === "" || isExchangePath(path) || isKeptPath(path)) return;
  // Skip the sync inside a tree that is being deleted, because it could recreate a deleted entry.
  // Anything that remains in the UFS is found when the tree's root is synced later.
  const above = new Set(ancestorsOf(reader, link.parent));
  const isBeingRemoved = (reader.read(treeOpIds, treeOpIdsKey) ?? []).some((id) => {
    const op = treeOpOf(reader, id);
    return op?.state === "running" && op.work.kind === "remove" && above.has(op.root);
  });
  if (!isBeingRemoved) observer.syncName(link.parent, link.name, signal).catch(() => undefined);
}

const details: Readonly<Record<ConflictKind, (name: string) => string>> = {
  copy: (name) => `Weir's version of "${name}", which was also changed in the UFS`,
  partialCopy: (name) =>
    `Weir's changes to "${name}", which was replaced or deleted in the UFS; the copy lacks the unchanged bytes`,
  interrupted: (name) =>
    `an interrupted overwrite of "${name}", or a reverted change; the original file was restored from the UFS`,
  refused: (name) => `renamed by Weir, because the UFS does not accept the name "${name}"`,
  notDeleted: () => "not deleted, because it was changed in the UFS",
  notRenamed: () => "not renamed, because it was changed or deleted in the UFS",
  notLinked: () => "not linked, because the file was changed or deleted in the UFS",
};

/** Returns one page of recorded conflicts. Pass the returned `next` as `after` to continue. */
export async function conflictsPage(
  reader: StateReader,
  after: string | undefined,
): Promise<{ conflicts: ConflictInfo[]; next: string | undefined }> {
  const range = prefixRange(conflictPrefix);
  const from = after === undefined ? range.from : `${conflictPrefix}${after}\0`;
  const rows = await reader.iterate({ ...range, from }, pageLength);
  const idOf = (key: string) => key.slice(conflictPrefix.length);
  const conflicts = rows.flatMap(([key, value]) => {
    const { kind, mountId, parent, name, path: original, at } = decode(conflict, value, key);
    const mount = mountOf(reader, mountId);
    if (mount === undefined) return [];
    const directory = pathOf(reader, parent);
    const path =
      directory === undefined
        ? `${pathOf(reader, mount.root) ?? ""}/${original}`
        : `${directory}/${name}`;
    const detail = details[kind](Buffer.from(nameOf(original), "latin1").toString());
    return [{ id: idOf(key), kind, path: path.replace(/^\/\//, "/"), detail, at }];
  });
  return { conflicts, next: rows.length < pageLength ? undefined : idOf(rows.at(-1)![0]) };
}

export async function findConflicts({
  reader,
}: {
  readonly reader: StateReader;
}): Promise<Problem[]> {
  let page = await conflictsPage(reader, undefined);
  while (page.conflicts.length === 0 && page.next !== undefined) {
    page = await conflictsPage(reader, page.next);
  }
  const count = page.conflicts.length;
  if (count === 0) return [];
  const partials = page.conflicts.filter(({ kind }) => kind === "interrupted").length;
  const more = page.next === undefined ? "" : " or more";
  const part = (n: number, noun: string, rest: string) =>
    n === 0 ? [] : [`${n}${more} ${noun}${n === 1 && more === "" ? "" : "s"} ${rest}`];
  const message = [
    ...part(partials, "partial file", "left by interrupted or reverted writes"),
    ...part(
      count - partials,
      "conflict",
      "with changes made directly in the UFS; the outside changes were kept",
    ),
  ].join(", and ");
  return [
    newProblem({
      kind: "conflicts",
      count,
      message,
      hint: "List them with weir writeback conflicts. Rename or remove each copy, or run: weir writeback conflicts --dismiss",
      examples: page.conflicts.slice(0, maxExamples).map(({ path, detail }) => ({ path, detail })),
    }),
  ];
}
