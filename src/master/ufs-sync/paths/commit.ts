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
import { assert } from "../../../lib/assert.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import type { UfsEntry } from "../../../rpc/protocol/commands/leader-ufs.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";
import type { StateReader } from "../../metastore/types.ts";
import type { Propose } from "../../runtime/leader-loop.ts";
import type { Inode, Mount } from "../../state/core/model.ts";
import { edgeOf, inodeOf, may } from "../../state/core/queries.ts";
import { showsOtherRights } from "../../state/writeback/ufs-rights.ts";
import { type CachedTree, changedIndexOf } from "../cached-tree.ts";
import type { WillRead } from "../first-reads.ts";
import type { Freshness } from "../freshness.ts";
import type { LookupHistory } from "../lookup-history.ts";
import type { ResponseOrder } from "../response-order.ts";

/** Limits how long applying an entry blocks the masters. */
const namesPerEntry = 256;
/**
 * An entry creates "d" under a reserved id, and "d/f" under that id. If another lookup has created
 * "d" first, that id is unused and the page for "d/f" fails. It is proposed again for the real "d".
 */
const maxProposals = 3;
const searchableByAll = 0o111;

/**
 * The progress of one name.
 *
 *     unanswered ──> found ──> applied
 *          └──> missing
 *
 * A name stays `unanswered` if its request fails, and `found` if no proposal succeeds.
 */
type NameState =
  | { readonly kind: "unanswered" | "missing" | "applied" }
  | { readonly kind: "found"; readonly entry: UfsEntry; proposals: number };

export interface NameNode {
  /** The path in the UFS. */
  readonly path: string;
  readonly children: Map<string, NameNode>;
  /** Set if a path ends here. `depth` counts the unknown directories above. */
  end?: { readonly willRead: WillRead; readonly depth: number };
  /** The inode id that the name gets if it is new. It is reserved before the request. */
  id?: InodeId;
  state: NameState;
}

/** The unknown names below a known directory. */
export interface NameTree extends NameNode {
  readonly directory: Inode;
  readonly mount: Mount;
  /** The directory's own rights have expired, and its own lookup refreshes them. */
  readonly needsRights: boolean;
}

export interface CommitSources {
  readonly reader: StateReader;
  readonly cached: CachedTree;
  readonly freshness: Freshness;
  readonly history: LookupHistory;
  readonly order: ResponseOrder;
  readonly propose: Propose;
  readonly leaderTerm: { readonly signal: AbortSignal };
}

/** One call of `commitTrees`: who asked, and the log index and cluster time before the first request. */
interface Commit extends CommitSources {
  readonly caller: Actor;
  readonly listedAtIndex: number;
  readonly startedAtMs: number;
}

interface Page {
  readonly directory: InodeId;
  readonly self: UfsEntry | undefined;
  readonly added: { readonly node: NameNode; readonly entry: UfsEntry }[];
}

/** @throws WeirError as a proposal */
export async function commitTrees(commit: Commit, all: readonly NameTree[]): Promise<void> {
  const haveRights = await Promise.all(all.map((tree) => refreshRights(commit, tree)));
  const trees = all.filter((_, index) => haveRights[index]);
  for (;;) {
    const pages = nextPages(commit, trees);
    if (pages.length === 0) return;
    await commitPages(commit, pages);
  }
}

/** Proposes pages, and records the times of those that were applied. Returns whether all were. */
async function commitPages(commit: Commit, pages: readonly Page[]): Promise<boolean> {
  const { order, leaderTerm } = commit;
  const facts = pages.flatMap(({ directory: parent, self, added }) => [
    ...order.ownStatus(parent, { self }),
    ...added.map(({ entry }) => ({ parent, name: entry.name, entry })),
  ]);
  const run = { startedAtMs: commit.startedAtMs };
  try {
    // The caller has left out all contested facts, so there is no proposal to wait for.
    void order.announce(run, facts);
    const commands = pages.map((page) => commandOf(page, commit));
    const results = await order.track(run, facts, commit.propose(commands, leaderTerm.signal));
    for (const [index, page] of pages.entries()) if (results[index]!.ok) noteApplied(commit, page);
    return results.every(({ ok }) => ok);
  } finally {
    order.end(run);
  }
}

function hasContestedRights({ order, startedAtMs }: Commit, tree: NameTree): boolean {
  const facts = order.ownStatus(tree.directory.id, { self: selfOf(tree) });
  return facts.some((fact) => order.isContested(fact, startedAtMs));
}

/** Returns whether the rights of a tree's directory are now recent enough to guard its names. */
async function refreshRights(commit: Commit, tree: NameTree): Promise<boolean> {
  if (!tree.needsRights) return true;
  const [directory, self] = [unchanged(commit, tree.directory.id, tree), selfOf(tree)];
  if (directory === undefined || self === undefined) return false;
  if (hasContestedRights(commit, tree)) return false;
  if (showsOtherRights(commit.reader, directory, directory.link, self))
    return commitPages(commit, [{ directory: directory.id, self, added: [] }]);
  commit.freshness.noteRights(directory.id, commit.startedAtMs, self);
  return true;
}

/** Returns the next entry's pages, parents first. Records the missing names of known directories. */
function nextPages(commit: Commit, trees: readonly NameTree[]): Page[] {
  const { reader, cached, freshness, history, order } = commit;
  const pages: Page[] = [];
  let count = 0;
  const visitKnown = (id: InodeId, node: NameNode, self?: UfsEntry) => {
    const known = unchanged(commit, id, node);
    if (known && may(reader, commit.caller, known, permission.execute))
      visit({ directory: id, self, added: [] }, node, known);
  };
  const visit = (page: Page, { children }: NameNode, known?: Inode) => {
    pages.push(page);
    for (const [name, node] of children) {
      const { state } = node;
      if (count === namesPerEntry) return;
      if (known && !cached.isUnknown(known.id, name)) {
        const edge = node.children.size > 0 ? edgeOf(reader, known.id, name) : undefined;
        if (edge?.kind === "directory") visitKnown(edge.child, node);
        continue;
      }
      if (state.kind === "unanswered" || state.kind === "applied") continue;
      const entry = state.kind === "found" ? { ...state.entry, name } : undefined;
      if (known && order.isContested({ parent: known.id, name, entry }, commit.startedAtMs))
        continue;
      if (entry === undefined) {
        if (known === undefined) continue;
        freshness.noteName(known.id, name, commit.startedAtMs);
        history.noteResult(known, name);
      } else if (state.kind === "found" && state.proposals < maxProposals) {
        count++;
        state.proposals++;
        page.added.push({ node, entry });
        // The new directory has no inode yet to check the caller against, so its children join this
        // entry only if anybody may search it. Without a marker it may inherit its parent's rights
        // instead, but those have already admitted the caller.
        const isOpen =
          commit.caller === "superuser" || (entry.mode & searchableByAll) === searchableByAll;
        if (entry.kind === "directory" && isOpen)
          visit({ directory: node.id!, self: undefined, added: [] }, node);
      }
    }
  };
  for (const tree of trees)
    if (!hasContestedRights(commit, tree)) visitKnown(tree.directory.id, tree, selfOf(tree));
  return pages.filter(({ added }) => added.length > 0);
}

/** Returns a directory if what was seen below the node's path still applies to it. */
function unchanged({ reader, cached, listedAtIndex }: Commit, id: InodeId, { path }: NameNode) {
  const directory = inodeOf(reader, id);
  if (directory === undefined || directory.attributesPending === true) return undefined;
  if (changedIndexOf(directory) > listedAtIndex) return undefined;
  return cached.steadyPathOf(directory) === path ? directory : undefined;
}

function selfOf({ state }: NameTree): UfsEntry | undefined {
  const entry = state.kind === "found" ? state.entry : undefined;
  return entry?.kind === "directory" ? { ...entry, name: "" } : undefined;
}

function commandOf({ directory, self, added }: Page, { listedAtIndex }: Commit): Command {
  const [entries, ids] = [added.map(({ entry }) => entry), added.map(({ node }) => node.id!)];
  return { kind: "loadPage", directory, entries, ids, listedAtIndex, last: false, self };
}

function noteApplied(commit: Commit, { directory, self, added }: Page): void {
  const { reader, freshness, history, startedAtMs } = commit;
  if (self !== undefined) freshness.noteRights(directory, startedAtMs, self);
  for (const { node, entry } of added) {
    assert(node.state.kind === "found", "a name was applied twice, or without its entry");
    node.state = { kind: "applied" };
    if (edgeOf(reader, directory, entry.name)?.child !== node.id) continue;
    freshness.noteName(directory, entry.name, startedAtMs);
    if (entry.kind === "directory") freshness.noteRights(node.id!, startedAtMs, entry);
    history.noteResult(inodeOf(reader, directory)!, entry.name);
  }
}
