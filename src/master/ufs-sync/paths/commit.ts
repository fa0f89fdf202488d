/**
 * Adds the names that load.ts has found. Their inode ids are reserved, so one log entry can create a
 * directory and its children.
 *
 * Invariants
 * 1. Only names that are still unknown are added. Those on which concurrent responses disagree are
 *    left to single lookups (../response-order.ts).
 * 2. Nothing is added below a directory that the caller may not search. The number of inodes would
 *    reveal which names exist there.
 */
import type { InodeId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import type { UfsEntry } from "../../../rpc/protocol/leader-commands.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";
import type { Inode, Mount } from "../../state/core/model.ts";
import { edgeOf, inodeOf, may } from "../../state/core/queries.ts";
import { ufsPathOf } from "../../state/mounts/ufs-paths.ts";
import { showsOtherRights } from "../../state/writeback/ufs-rights.ts";
import { isUnknown, type SyncContext } from "../context.ts";
import type { WillRead } from "../first-reads.ts";

/** Limits how long applying an entry blocks the masters. */
const namesPerEntry = 256;
/** A name is proposed again if another lookup has created its directory under a different id. */
const maxProposals = 3;
const searchableByAll = 0o111;

export interface NameNode {
  /** The path in the UFS. */
  readonly path: string;
  readonly children: Map<string, NameNode>;
  /** Set if a path ends here. `depth` counts the unknown directories above. */
  end?: { readonly willRead: WillRead; readonly depth: number };
  id?: InodeId;
  /** Undefined if the request failed. */
  found?: UfsEntry | "missing";
  proposals?: number;
}

/** The unknown names below a known directory. */
export interface NameTree extends NameNode {
  readonly directory: Inode;
  readonly mount: Mount;
  /** The directory's own rights have expired, and `found` refreshes them. */
  readonly needsRights: boolean;
}

/** Who asked, and the log index and cluster time before the first request. */
interface Seen {
  readonly caller: Actor;
  readonly listedAtIndex: number;
  readonly startedAtMs: number;
}

interface Page {
  readonly directory: InodeId;
  readonly self: UfsEntry | undefined;
  readonly added: { readonly node: NameNode; readonly entry: UfsEntry }[];
}

/** Returns the UFS path of a directory, unless write-back has yet to create or move it. */
export function steadyPathOf(
  { reader, moveOf }: SyncContext,
  directory: Inode,
): string | undefined {
  if (!directory.mountPoint && directory.persistence !== "persisted") return undefined;
  const path = ufsPathOf(reader, directory);
  return path === undefined || moveOf(directory.mountId, path) !== undefined ? undefined : path;
}

/** @throws WeirError as a proposal */
export async function commitTrees(
  sync: SyncContext,
  all: readonly NameTree[],
  seen: Seen,
): Promise<void> {
  const haveRights = await Promise.all(all.map((tree) => refreshRights(sync, tree, seen)));
  const trees = all.filter((_, place) => haveRights[place]);
  for (;;) {
    const pages = nextPages(sync, trees, seen);
    if (pages.length === 0) return;
    await commitPages(sync, pages, seen);
  }
}

/** Proposes pages, and records the times of those that were applied. Returns whether all were. */
async function commitPages(
  sync: SyncContext,
  pages: readonly Page[],
  seen: Seen,
): Promise<boolean> {
  const { order, leaderTerm } = sync;
  const facts = pages.flatMap(({ directory: parent, self, added }) => [
    ...order.ownStatus(parent, { self }),
    ...added.map(({ entry }) => ({ parent, name: entry.name, entry })),
  ]);
  const run = { startedAtMs: seen.startedAtMs };
  try {
    // No fact is contested, so there is nothing to wait for.
    void order.announce(run, facts);
    const commands = pages.map((page) => commandOf(page, seen));
    const results = await order.track(facts, sync.propose(commands, leaderTerm.signal));
    for (const [place, page] of pages.entries())
      if (results[place]!.ok) noteApplied(sync, page, seen);
    return results.every(({ ok }) => ok);
  } finally {
    order.end(run);
  }
}

function hasContestedRights({ order }: SyncContext, tree: NameTree, seen: Seen): boolean {
  const facts = order.ownStatus(tree.directory.id, { self: selfOf(tree) });
  return facts.some((fact) => order.isContested(fact, seen.startedAtMs));
}

/** Returns whether the rights of a tree's directory are now recent enough to guard its names. */
async function refreshRights(sync: SyncContext, tree: NameTree, seen: Seen): Promise<boolean> {
  if (!tree.needsRights) return true;
  const [directory, self] = [unchanged(sync, tree.directory.id, tree, seen), selfOf(tree)];
  if (directory === undefined || self === undefined) return false;
  if (hasContestedRights(sync, tree, seen)) return false;
  if (showsOtherRights(sync.reader, directory, directory.link, self))
    return commitPages(sync, [{ directory: directory.id, self, added: [] }], seen);
  sync.freshness.noteRights(directory.id, seen.startedAtMs, self);
  return true;
}

/** Returns the next entry's pages, parents first. Records the missing names of known directories. */
function nextPages(sync: SyncContext, trees: readonly NameTree[], seen: Seen): Page[] {
  const { reader, freshness, history, order } = sync;
  const pages: Page[] = [];
  let count = 0;
  const visitKnown = (id: InodeId, node: NameNode, self?: UfsEntry) => {
    const known = unchanged(sync, id, node, seen);
    if (known && may(reader, seen.caller, known, permission.execute))
      visit({ directory: id, self, added: [] }, node, known);
  };
  const visit = (page: Page, { children }: NameNode, known?: Inode) => {
    pages.push(page);
    for (const [name, node] of children) {
      const { found, proposals = 0 } = node;
      if (count === namesPerEntry) return;
      if (known && !isUnknown(sync, known.id, name)) {
        const edge = node.children.size > 0 ? edgeOf(reader, known.id, name) : undefined;
        if (edge?.kind === "directory") visitKnown(edge.child, node);
        continue;
      }
      if (found === undefined) continue;
      const entry = found === "missing" ? undefined : { ...found, name };
      if (known && order.isContested({ parent: known.id, name, entry }, seen.startedAtMs)) continue;
      if (entry === undefined) {
        if (known === undefined) continue;
        freshness.noteName(known.id, name, seen.startedAtMs);
        history.record(known, name);
      } else if (proposals < maxProposals) {
        count++;
        node.proposals = proposals + 1;
        page.added.push({ node, entry });
        // A directory without a marker may inherit other rights, but those have admitted the caller.
        const isOpen =
          seen.caller === "superuser" || (entry.mode & searchableByAll) === searchableByAll;
        if (entry.kind === "directory" && isOpen)
          visit({ directory: node.id!, self: undefined, added: [] }, node);
      }
    }
  };
  for (const tree of trees)
    if (!hasContestedRights(sync, tree, seen)) visitKnown(tree.directory.id, tree, selfOf(tree));
  return pages.filter(({ added }) => added.length > 0);
}

/** Returns a directory if what was seen below the node's path still applies to it. */
function unchanged(sync: SyncContext, id: InodeId, { path }: NameNode, { listedAtIndex }: Seen) {
  const directory = inodeOf(sync.reader, id);
  if (directory === undefined || directory.attributesPending === true) return undefined;
  const changedIndex = Math.max(directory.removedIndex, directory.movedIndex ?? 0);
  return changedIndex <= listedAtIndex && steadyPathOf(sync, directory) === path
    ? directory
    : undefined;
}

function selfOf({ found }: NameTree): UfsEntry | undefined {
  return found !== "missing" && found?.kind === "directory" ? { ...found, name: "" } : undefined;
}

function commandOf({ directory, self, added }: Page, { listedAtIndex }: Seen): Command {
  const [entries, ids] = [added.map(({ entry }) => entry), added.map(({ node }) => node.id!)];
  return { kind: "loadPage", directory, entries, ids, listedAtIndex, last: false, self };
}

function noteApplied(
  sync: SyncContext,
  { directory, self, added }: Page,
  { startedAtMs }: Seen,
): void {
  const { reader, freshness, history } = sync;
  if (self !== undefined) freshness.noteRights(directory, startedAtMs, self);
  for (const { node, entry } of added) {
    node.proposals = maxProposals;
    if (edgeOf(reader, directory, entry.name)?.child !== node.id) continue;
    freshness.noteName(directory, entry.name, startedAtMs);
    if (entry.kind === "directory") freshness.noteRights(node.id!, startedAtMs, entry);
    history.record(inodeOf(reader, directory)!, entry.name);
  }
}
