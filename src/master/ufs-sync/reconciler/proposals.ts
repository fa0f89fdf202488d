/**
 * Proposes the differences that a sync has found, a part at a time, and handles those that a
 * concurrent change or a later response has made stale. See invariants 2 to 5 in reconciler.ts.
 */
import pMap from "p-map";
import { assert } from "../../../lib/assert.ts";
import { knownCode, WeirError } from "../../../lib/errors.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import type { UfsEntry } from "../../../rpc/protocol/commands/leader-ufs.ts";
import { abortable } from "../../runtime/signals.ts";
import type { Inode, Link } from "../../state/core/model.ts";
import { edgeOf, inodeOf } from "../../state/core/queries.ts";
import { showsOtherRights } from "../../state/writeback/ufs-rights.ts";
import { layerOf } from "../../state/mounts/fingerprints.ts";
import { unlistedMoveOf } from "../../state/tree-ops/migrations.ts";
import { hasUnrecordedTime } from "../../state/writeback/base-versions.ts";
import type { Fact, Run } from "../response-order.ts";
import type { Listing } from "../ufs-lister.ts";
import { stoppedWaiting } from "../wait-policy.ts";
import { pickRights } from "../../../rpc/inode-rules/rights.ts";
import { existsInUfs, sourceOf } from "../../state/core/file-states.ts";
import {
  lookups,
  type SyncRun,
  type LookupOptions,
  type NameEnd,
  type ReconcilerOptions,
  type Difference,
} from "./sync-run.ts";

/** Entries added or removed per command. Applying them takes a few milliseconds. */
const namesPerCommand = 250;

type SyncName = (link: Link, options: LookupOptions, signal: AbortSignal) => Promise<NameEnd>;

export class SyncProposals {
  readonly #options: ReconcilerOptions;
  readonly #syncName: SyncName;

  constructor(options: ReconcilerOptions, syncName: SyncName) {
    this.#options = options;
    this.#syncName = syncName;
  }

  /** Proposes the differences in batches. Returns true if the listing is stale. */
  async propose(
    run: SyncRun,
    listing: Listing,
    { entries, missing }: Difference,
    { isLast }: { readonly isLast: boolean },
    signal: AbortSignal,
  ): Promise<boolean> {
    const max = namesPerCommand;
    for (let at = 0; ; at += max) {
      const part = { entries: entries.slice(at, at + max), missing: missing.slice(at, at + max) };
      const isEnd = at + max >= Math.max(entries.length, missing.length);
      let isStale = await this.#proposePart(run, listing, part, isLast && isEnd, signal);
      const rest = isStale ? this.#withoutChanged(run, listing, part) : undefined;
      if (rest) isStale = await this.#proposePart(run, listing, rest, isLast && isEnd, signal);
      if (isStale || isEnd) return isStale;
    }
  }

  /**
   * Syncs the names for which a later request has shown something else, and returns the other
   * differences. The later request cannot simply win: it began later, but the UFS may have served
   * it first. Only a third request settles that.
   */
  async #resyncOvertaken(
    run: SyncRun,
    overtaken: readonly Fact[],
    { entries, missing }: Difference,
    signal: AbortSignal,
  ): Promise<Difference> {
    const { directory: parent, counts, addsOnly, keepsMissing } = run;
    const options = { counts, addsOnly, keepsMissing };
    const names = new Set(overtaken.map(({ name }) => name));
    run.isUnsettled = true;
    await pMap(names, (name) => this.#syncName({ parent, name }, options, signal), lookups);
    const isLeft = ({ name }: { name: string }) => !names.has(name);
    return { entries: entries.filter(isLeft), missing: missing.filter(isLeft) };
  }

  /**
   * Salvages a stale listing by leaving out the names that write-back has changed since it was
   * taken. Returns undefined if the leader cannot tell which names those are.
   */
  #withoutChanged(
    { directory }: SyncRun,
    { listedAtIndex }: Listing,
    { entries, missing }: Difference,
  ): Difference | undefined {
    const { changed } = this.#options;
    if (!changed.covers(directory, listedAtIndex)) return undefined;
    const contains = ({ name }: { name: string }) =>
      changed.isUnchanged(directory, name, listedAtIndex);
    return {
      entries: entries.filter(contains),
      missing: missing.filter(contains),
      omitsChanged: true,
    };
  }

  /** Returns whether the state machine must learn of a complete listing that shows no change. */
  #needsEndRecorded(id: InodeId, { isSteady }: Listing): boolean {
    const { reader } = this.#options;
    const directory = inodeOf(reader, id);
    if (directory?.loaded !== true || !isSteady) return true;
    if (!existsInUfs(directory)) return true;
    return unlistedMoveOf(reader, directory) !== undefined;
  }

  async #proposePart(
    run: SyncRun,
    listing: Listing,
    { entries, missing, omitsChanged }: Difference,
    isLast: boolean,
    signal: AbortSignal,
  ): Promise<boolean> {
    const { reader, order } = this.#options;
    const { directory, startedAtMs, counts } = run;
    const { hasMarker } = listing;
    assert(!isLast || listing.upTo === undefined, "a page before the last completes its directory");
    const known = inodeOf(reader, directory);
    const { self } = listing;
    const hasSameMarker = hasMarker === undefined || hasMarker === known?.hasMarker;
    const isSame =
      hasSameMarker && !(known && self && showsOtherRights(reader, known, known.link, self));
    const isNews = isLast && this.#needsEndRecorded(directory, listing);
    if (entries.length === 0 && missing.length === 0 && isSame && !isNews) return false;
    const facts: Fact[] = [
      ...order.ownStatus(directory, listing),
      ...entries.map((entry) => ({ parent: directory, name: entry.name, entry })),
      ...missing.map(({ name }) => ({ parent: directory, name, entry: undefined })),
    ];
    const overtaken = facts.filter((fact) => order.isOvertaken(fact, listing.requestedAtMs));
    if (overtaken.length > 0) {
      // In two cases, the whole page is listed again instead of only the overtaken names.
      // - The directory's own rights are in doubt. Its new entries could otherwise become visible
      //   under rights that the UFS no longer grants.
      // - `omitsChanged` turns off the state machine's check for stale pages, because the names that
      //   write-back has changed were removed a moment ago. During the lookups it could change
      //   another name, and nothing would keep this page from undoing that.
      if (omitsChanged || overtaken.some((fact) => fact.self !== undefined)) return true;
      const rest = await this.#resyncOvertaken(run, overtaken, { entries, missing }, signal);
      return this.#proposePart(run, listing, rest, isLast, signal);
    }
    const exists = (name: string) => edgeOf(reader, directory, name) !== undefined;
    const present = entries.filter(({ name }) => exists(name)).length;
    const retimed = entries.filter((entry) => {
      const link = { parent: directory, name: entry.name };
      const edge = edgeOf(reader, directory, entry.name);
      const inode = edge && inodeOf(reader, edge.child);
      if (inode === undefined) return false;
      return (
        hasUnrecordedTime(reader, link, entry) && !showsOtherRights(reader, inode, link, entry)
      );
    });
    const command: Command = {
      kind: "loadPage",
      directory,
      entries: entries.map((entry) => this.#options.sightings.note(directory, entry)),
      listedAtIndex: listing.listedAtIndex,
      last: isLast,
      missing,
      startedAtMs,
      omitsChanged,
      hasMarker,
      self,
      ids: listing.reservedId && [listing.reservedId],
    };
    const [result] = await this.#commit(run, command, facts, signal);
    if (result?.ok === true) {
      const kept = missing.filter(({ name }) => exists(name)).length;
      counts.added += entries.length - present;
      counts.changed += present - retimed.length;
      counts.removed += missing.length - kept;
      counts.kept += kept;
      return false;
    }
    // If the directory was deleted meanwhile, the retry detects that and stops.
    if (result?.code === "Stale" || result?.code === "NotFound") return true;
    throw new WeirError(
      knownCode(result?.code ?? "Internal"),
      `Cannot load directory ${directory}: ${result?.detail ?? "no answer"}`,
    );
  }

  async proposeAttributes(
    run: Run,
    seen: readonly { inode: Inode; entry: UfsEntry | undefined; facts: Fact[] }[],
    signal: AbortSignal,
  ): Promise<void> {
    const { reader, freshness } = this.#options;
    const inodes = seen.map(({ inode, entry }) => {
      const { mtime } = entry === undefined || entry.lacksMtime === true ? inode : entry;
      const rights = pickRights({ ...(entry ?? inode), directoryId: undefined });
      const now = inodeOf(reader, inode.id) ?? inode;
      // Another request may have loaded different rights meanwhile. The state machine then ignores
      // this command, so its time must not vouch for those rights.
      if (entry?.kind === "directory" && !showsOtherRights(reader, now, now.link, entry)) {
        // A lookup that began later may have recorded its time, although it had only placeholders to
        // compare with. The rights that are stored now are only as recent as this request.
        if (now.attributesPending === true) freshness.rights.delete(inode.id);
        freshness.noteRights(inode.id, run.startedAtMs, entry);
      }
      const { version } = sourceOf(now)?.fingerprint === entry?.fingerprint ? now : inode;
      const { hasMarker, hasDefaultRights } = entry ?? {};
      const layer = (entry?.kind === "directory" && layerOf(entry.fingerprint)) || undefined;
      return { inode: inode.id, version, rights, mtime, hasMarker, hasDefaultRights, layer };
    });
    const facts = seen.flatMap((each) => each.facts);
    await this.#commit(run, { kind: "loadAttributes", inodes }, facts, signal);
  }

  /**
   * Proposes a command. A caller that stops waiting cannot take it back, so later responses must
   * still wait for it. It is therefore tracked under the term's signal, and not the caller's.
   */
  #commit(run: Run, command: Command, facts: readonly Fact[], signal: AbortSignal) {
    const { order, propose, leaderTerm } = this.#options;
    const proposal = order.track(run, facts, propose([command], leaderTerm.signal));
    return signal === leaderTerm.signal ? proposal : abortable(proposal, signal, stoppedWaiting);
  }
}
