/**
 * Ends what its time to live is over for: cached copies of persisted files go (`free`), or files and directories that have
 * become empty go, in their store too (`delete`). Lives as long as one leader term, and keeps nothing that the next one would
 * need: it walks again and again what lies below each time to live, a bounded number of names at a time.
 *
 * So nothing is stored for a file that inherits its time to live, and neither setting one above a million files nor moving
 * a tree in or out costs more than one row. The price is a walk, of about 3 µs for a name, every eighth of the time to
 * live, from a second up to ten minutes.
 *
 * Invariants
 * 1. What is deleted, apply decides: it looks at the time to live, the times and the clock again (`expire`).
 * 2. Only names that are loaded are looked at. What a store has beyond that was not touched by anybody here.
 * 3. Pinned files are not freed.
 * 4. It waits for no store: a walk that would add to what one is behind with is laid aside, and goes on in a later round.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { maxExpired } from "../../rpc/protocol/leader-commands.ts";
import { ttlClockKey } from "../state/core/keys.ts";
import { type Inode, stateClock, type StateClock } from "../state/core/model.ts";
import { endsWhenEmpty, hasEnded, lifetimeIn, lifetimeOf } from "../state/policies/lifetimes.ts";
import { bitOf, nearestValue, type Ttl } from "../state/policies/path-policies.ts";
import { firstLinkOf, inodeOf, isReachable, treeOf } from "../state/core/queries.ts";
import { clockToleranceMs, isClockTrusted } from "../state/policies/ttl.ts";
import type { StateReader } from "../metastore/types.ts";
import { type Copy, replicasToFree } from "../replication/cached-replicas.ts";
import { repeatWhileLeading } from "../runtime/leader-loop.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { policiesPage } from "../reads/listings.ts";
import type { Locations } from "../workers/locations.ts";
import { type BacklogOptions, isUfsBehind } from "../writeback/backlog.ts";
import { TreeWalk } from "../reads/tree-walk.ts";

const everyMs = 1000;
/**
 * Names that are looked at in one turn, whose rows may all be on the disk alone; and the rest after them, as a multiple of what they
 * took: a walk is never urgent, and takes a fifth of the leader's time at most.
 */
const namesPerTurn = 200;
const restFactor = 4;
const policiesPerPage = 500;
/** From one walk below a time to live to the next, as a part of it. */
const walksPerTtl = 8;
const minIntervalMs = 1000;
const maxIntervalMs = 600_000;
/** How often the clock is looked at, and it is said that it is not trusted. */
const clockEveryMs = 600_000;

export interface TimeToLiveOptions extends BacklogOptions {
  readonly reader: StateReader;
  readonly locations: Locations;
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  /** Has workers drop copies. */
  readonly drop: (replicas: readonly Copy[], signal: AbortSignal) => Promise<number>;
  /** As an entry that is proposed now would have them. */
  readonly now: () => StateClock;
  readonly leaderTerm: LeaderTerm;
  readonly clock: Clock;
  readonly logger: Logger;
}

/** A time to live, and the inode that has it. */
interface Found {
  readonly inode: InodeId;
  readonly ttl: Ttl;
}

interface Walk extends Found {
  readonly names: TreeWalk;
}

export class TimeToLive {
  readonly #options: TimeToLiveOptions;
  /** What lies below the time to live that is looked after now. */
  #walk: Walk | undefined;
  /** Walks that were laid aside for their stores. */
  readonly #aside = new Map<InodeId, TreeWalk>();
  /** Times to live of the page of policies that is being worked on. */
  readonly #found: Found[] = [];
  /** The last policy that was read in this round. */
  #after: InodeId | undefined;
  #isRoundRead = false;
  /** When each is walked again, as of this round and the one before. */
  #due = new Map<InodeId, number>();
  #nextDue = new Map<InodeId, number>();
  #clockLookMs = 0;
  #isTrusted = false;

  constructor(options: TimeToLiveOptions) {
    this.#options = options;
    void repeatWhileLeading(options, {
      operation: "Cannot end what is over",
      pauseMs: everyMs,
      step: () => this.#step(),
    });
  }

  async #step(): Promise<void> {
    const { reader, leaderTerm, clock } = this.#options;
    if ((treeOf(reader)?.ttls ?? 0) === 0) {
      this.#walk = undefined;
      this.#aside.clear();
      return;
    }
    while (!leaderTerm.signal.aborted) {
      await this.#lookAtClock();
      this.#walk ??= await this.#nextWalk();
      if (this.#walk === undefined) return;
      const beganMs = clock.monotonicMs();
      await this.#advance(this.#walk);
      const tookMs = clock.monotonicMs() - beganMs;
      if (tookMs > 0) await sleepOn(clock, restFactor * tookMs, leaderTerm.signal);
    }
  }

  /** Keeps the two times together that the state remembers, as long as they have moved alike. */
  async #lookAtClock(): Promise<void> {
    const { reader, propose, now, leaderTerm, clock, logger } = this.#options;
    const before = reader.read(stateClock, ttlClockKey);
    this.#isTrusted = isClockTrusted(before, now());
    const isDue = before === undefined || clock.monotonicMs() >= this.#clockLookMs;
    if (!isDue) return;
    this.#clockLookMs = clock.monotonicMs() + clockEveryMs;
    if (before !== undefined && !this.#isTrusted) {
      logger.warn(
        { toleranceHours: clockToleranceMs / 3_600_000 },
        "the clock moved further than time did: nothing is deleted by its time to live until it is accepted (weir path clock --accept)",
      );
      return;
    }
    await propose([{ kind: "setTtlClock", accept: false }], leaderTerm.signal);
    this.#isTrusted = true;
  }

  /** The next time to live below which it is time to look; undefined: none for now. */
  async #nextWalk(): Promise<Walk | undefined> {
    const { reader, clock } = this.#options;
    for (;;) {
      const next = this.#found.shift();
      if (next === undefined) {
        if (await this.#readPolicies()) continue;
        return undefined;
      }
      const { inode, ttl } = next;
      const now = clock.monotonicMs();
      const pauseMs = Math.max((ttl.seconds * 1000) / walksPerTtl, minIntervalMs);
      const again = now + Math.min(pauseMs, maxIntervalMs);
      const due = this.#due.get(inode) ?? 0;
      const isHeldUp = this.#isHeldUp(next);
      this.#nextDue.set(inode, due <= now && !isHeldUp ? again : Math.min(due, again));
      const begun = this.#aside.get(inode);
      if (isHeldUp || (due > now && begun === undefined)) continue;
      this.#aside.delete(inode);
      const node = inodeOf(reader, inode);
      if (node === undefined || node.nlink === 0) continue;
      if (node.kind !== "directory") await this.#endFile(node, ttl);
      else if (isReachable(reader, inode)) {
        // One that has a time to live of its own is walked for that; other stores are none of one that deletes.
        const isOthers = ({ policies = 0, mountPoint }: Inode) =>
          (policies & bitOf("ttl")) !== 0 || (mountPoint && ttl.action === "delete");
        return { ...next, names: begun ?? new TreeWalk(reader, inode, isOthers) };
      }
    }
  }

  #isHeldUp({ inode, ttl }: Found): boolean {
    return ttl.action === "delete" && isUfsBehind(this.#options, inode);
  }

  /** Takes the next page of policies; false at the end of a round, which the next call begins anew. */
  async #readPolicies(): Promise<boolean> {
    if (this.#isRoundRead) {
      // What has no time to live any more is forgotten with the round.
      this.#due = this.#nextDue;
      this.#nextDue = new Map();
      for (const inode of this.#aside.keys()) if (!this.#due.has(inode)) this.#aside.delete(inode);
      this.#after = undefined;
      this.#isRoundRead = false;
      return false;
    }
    const page = { after: this.#after, limit: policiesPerPage };
    const { policies, more } = await policiesPage(this.#options.reader, page);
    for (const { inode, policy } of policies) {
      if (policy.ttl !== undefined) this.#found.push({ inode, ttl: policy.ttl });
    }
    this.#after = policies[policies.length - 1]?.inode;
    this.#isRoundRead = !more;
    return true;
  }

  /** Looks at the next names. */
  async #advance(walk: Walk): Promise<void> {
    if (this.#isHeldUp(walk)) {
      this.#aside.set(walk.inode, walk.names);
      this.#walk = undefined;
      return;
    }
    const page = await walk.names.next(namesPerTurn);
    if (page === undefined) {
      this.#walk = undefined;
      return;
    }
    const over: string[] = [];
    const replicas: Copy[] = [];
    const { reader } = this.#options;
    const above = inodeOf(reader, page.directory);
    const lifetime = lifetimeIn(reader, page.directory);
    if (above === undefined || lifetime === undefined) return;
    for (const { name, of } of page.found) {
      if (!hasEnded(of, lifetime, this.#wallTime)) continue;
      if (lifetime.ttl.action === "delete") {
        const isOver = isEmpty(of) && endsWhenEmpty(of, above, lifetime);
        if (of.kind !== "directory" || isOver) over.push(name);
      } else replicas.push(...this.#replicasOf(of));
    }
    await this.#end(page.directory, over, replicas);
  }

  get #wallTime(): StateClock["wallTime"] {
    return this.#options.now().wallTime;
  }

  /** A file that has a time to live of its own. */
  async #endFile(inode: Inode, ttl: Ttl): Promise<void> {
    const { reader } = this.#options;
    if (!hasEnded(inode, lifetimeOf(inode, ttl), this.#wallTime)) return;
    const link = firstLinkOf(reader, inode.id);
    if (link === undefined) return;
    if (ttl.action === "delete") await this.#end(link.parent, [link.name], []);
    else await this.#end(link.parent, [], this.#replicasOf(inode));
  }

  #replicasOf(inode: Inode): readonly Copy[] {
    const { reader, locations } = this.#options;
    const replicas = replicasToFree(reader, locations, inode);
    if (replicas.length === 0 || (treeOf(reader)?.pins ?? 0) === 0) return replicas;
    const isPinned = nearestValue(reader, inode.id, "pin") !== undefined;
    return isPinned ? [] : replicas;
  }

  async #end(
    directory: InodeId,
    names: readonly string[],
    replicas: readonly Copy[],
  ): Promise<void> {
    const { propose, drop, leaderTerm } = this.#options;
    if (replicas.length > 0) await drop(replicas, leaderTerm.signal);
    if (names.length === 0 || !this.#isTrusted) return;
    // The walk may have begun for a time to live that frees. The next one finds these names again.
    if (isUfsBehind(this.#options, directory)) return;
    const commands: Command[] = [];
    for (let from = 0; from < names.length; from += maxExpired) {
      commands.push({ kind: "expire", directory, names: names.slice(from, from + maxExpired) });
    }
    await propose(commands, leaderTerm.signal);
  }
}

function isEmpty(inode: Inode): boolean {
  return inode.childCount === 0 && inode.loaded && !inode.mountPoint;
}
