/**
 * Frees or deletes files whose TTL has expired. The `free` action drops cached replicas of
 * persisted files. The `delete` action removes files and emptied directories, also from the UFS.
 * Runs for one leader term and keeps no state that the next leader needs.
 *
 * Inherited TTLs are not stored per file, so setting a TTL or moving a tree changes one row.
 * Instead, each subtree is scanned every eighth of its TTL (between one second and ten minutes).
 *
 * Invariants
 * 1. The state machine decides on deletion: `expire` rechecks the TTL, timestamps and clock.
 * 2. Only loaded entries are scanned. Other UFS objects have never been accessed through Weir.
 * 3. Pinned files are not freed.
 * 4. Expiry never waits for a UFS. A scan that would add to a write-back backlog is suspended until
 *    a later round.
 * 5. After a scan that found nothing to do, the next one waits until an entry expires, the namespace
 *    changes, or a worker stores data. An idle cluster therefore neither scans nor asks workers.
 */
import { sleepOn } from "../../lib/clock.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { maxExpired } from "../../rpc/protocol/leader-commands.ts";
import { isExpendable } from "../state/commands/ttl.ts";
import { ttlClockKey } from "../state/core/keys.ts";
import { type Inode, stateClock, type StateClock } from "../state/core/model.ts";
import {
  expiresWhenEmpty,
  hasExpired,
  type Lifetime,
  lifetimeIn,
  lifetimeOf,
  ttlStartOf,
} from "../state/policies/lifetimes.ts";
import { bitOf, nearestValue, type Ttl } from "../state/core/path-policies.ts";
import { primaryLinkOf, inodeOf, isReachable, treeOf } from "../state/core/queries.ts";
import { clockToleranceMs, isClockTrusted } from "../state/policies/ttl.ts";
import type { CachedReplica } from "../replication/cache-plan.ts";
import { type Caches, replicasToFree } from "../replication/cached-replicas.ts";
import { repeatWhileLeading, type LeaderContext } from "../runtime/leader-loop.ts";
import { policiesPage } from "../reads/listings.ts";
import { type BacklogOptions, isUfsBehind } from "../runtime/backlog.ts";
import { TreeWalk } from "../reads/tree-walk.ts";

const intervalMs = 1000;
/**
 * A scan handles `namesPerTurn` entries, then sleeps `restFactor` times as long as that took. It
 * therefore uses at most a fifth of the leader's time.
 */
const namesPerTurn = 200;
const restFactor = 4;
const policiesPerPage = 500;
/** Number of scans of a subtree per TTL period. */
const walksPerTtl = 8;
const minIntervalMs = 1000;
const maxIntervalMs = 600_000;
/**
 * How often to record the wall time in the replicated state. The record is used to detect clock
 * jumps, which could make files expire early.
 */
const clockEveryMs = 600_000;

export interface TtlExpiryOptions extends LeaderContext, Omit<BacklogOptions, "reader"> {
  readonly lookup: Caches["lookup"];
  readonly plan: Caches["plan"];
  /** Asks workers to drop replicas. */
  readonly drop: (replicas: readonly CachedReplica[], signal: AbortSignal) => Promise<number>;
  /**
   * Returns the current cluster time and wall time, as the leader would put them in a log entry.
   */
  readonly now: () => StateClock;
  /** Returns a value that changes with the namespace, and whenever a worker stores data. */
  readonly activity: () => string;
}

/** A TTL and the inode on which it is set. */
interface Found {
  readonly inode: InodeId;
  readonly ttl: Ttl;
}

/** The conditions under which a scan need not be repeated. */
interface Rest {
  /** The `activity` before the scan began. */
  readonly activity: string;
  /** The wall time at which the next entry expires. 0 if the scan may have left work undone. */
  untilSec: number;
}

interface Walk extends Found {
  readonly names: TreeWalk;
  readonly rest: Rest;
}

export class TtlExpiry {
  readonly #options: TtlExpiryOptions;
  /** The subtree scan in progress. */
  #walk: Walk | undefined;
  /** Scans suspended because of a write-back backlog. */
  readonly #suspended = new Map<InodeId, TreeWalk>();
  /** Paths that have a TTL policy and still have to be checked for expired files. */
  readonly #found: Found[] = [];
  /** Where to resume paging through the path policies: the inode of the last policy read. */
  #after: InodeId | undefined;
  #isRoundRead = false;
  /**
   * When each subtree with a TTL is next due for a scan. Each pass over the policies rebuilds this
   * map in `#nextDue`, which drops the subtrees that no longer have a TTL.
   */
  #due = new Map<InodeId, number>();
  #nextDue = new Map<InodeId, number>();
  /** The outcome of the last complete scan of each subtree. */
  readonly #rests = new Map<InodeId, Rest>();
  #clockLookMs = 0;
  #isTrusted = false;

  constructor(options: TtlExpiryOptions) {
    this.#options = options;
    void repeatWhileLeading(options, {
      operation: "Cannot process expired TTLs",
      pauseMs: intervalMs,
      step: () => this.#step(),
    });
  }

  async #step(): Promise<void> {
    const { reader, leaderTerm, clock } = this.#options;
    if ((treeOf(reader)?.ttls ?? 0) === 0) {
      this.#walk = undefined;
      this.#suspended.clear();
      this.#rests.clear();
      return;
    }
    while (!leaderTerm.signal.aborted) {
      await this.#checkClock();
      this.#walk ??= await this.#nextWalk();
      if (this.#walk === undefined) return;
      const beganMs = clock.monotonicMs();
      const { rest } = this.#walk;
      await this.#advance(this.#walk).catch((thrown: unknown) => {
        rest.untilSec = 0;
        throw thrown;
      });
      const tookMs = clock.monotonicMs() - beganMs;
      if (tookMs > 0) await sleepOn(clock, restFactor * tookMs, leaderTerm.signal);
    }
  }

  /** Records the current wall time and cluster time, unless the wall clock has jumped. */
  async #checkClock(): Promise<void> {
    const { reader, propose, now, leaderTerm, clock, logger } = this.#options;
    const before = reader.read(stateClock, ttlClockKey);
    this.#isTrusted = isClockTrusted(before, now());
    const isDue = before === undefined || clock.monotonicMs() >= this.#clockLookMs;
    if (!isDue) return;
    this.#clockLookMs = clock.monotonicMs() + clockEveryMs;
    if (before !== undefined && !this.#isTrusted) {
      logger.warn(
        { toleranceHours: clockToleranceMs / 3_600_000 },
        "the wall clock jumped: TTL deletion is paused until the new time is accepted (weir cluster clock --accept)",
      );
      return;
    }
    await propose([{ kind: "setTtlClock", accept: false }], leaderTerm.signal);
    this.#isTrusted = true;
  }

  /** Returns the next subtree scan that is due, if any. */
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
      const isBlocked = this.#isBlocked(next);
      this.#nextDue.set(inode, due <= now && !isBlocked ? again : Math.min(due, again));
      const begun = this.#suspended.get(inode);
      if (isBlocked || (due > now && begun === undefined)) continue;
      const activity = this.#options.activity();
      const last = this.#rests.get(inode);
      if (last?.activity === activity && this.#wallTime.sec < last.untilSec) continue;
      const rest = { activity, untilSec: begun === undefined ? Infinity : 0 };
      this.#rests.delete(inode);
      this.#suspended.delete(inode);
      const node = inodeOf(reader, inode);
      if (node === undefined || node.nlink === 0) continue;
      if (node.kind !== "directory") {
        await this.#expireFile(node, ttl, rest);
        this.#rests.set(inode, rest);
      } else if (isReachable(reader, inode)) {
        // Skip subtrees that have their own TTL. A `delete` TTL also stops at mount points.
        const isExcluded = ({ policies = 0, mountPoint }: Inode) =>
          (policies & bitOf("ttl")) !== 0 || (mountPoint && ttl.action === "delete");
        return { ...next, rest, names: begun ?? new TreeWalk(reader, inode, isExcluded) };
      }
    }
  }

  #isBlocked({ inode, ttl }: Found): boolean {
    return ttl.action === "delete" && isUfsBehind(this.#options, inode);
  }

  /**
   * Reads the next page of path policies and queues those with a TTL. Returns false once all pages
   * have been read; the following call starts again from the first.
   */
  async #readPolicies(): Promise<boolean> {
    if (this.#isRoundRead) {
      // Forget inodes whose TTL was removed.
      this.#due = this.#nextDue;
      this.#nextDue = new Map();
      for (const known of [this.#suspended, this.#rests])
        for (const inode of known.keys()) if (!this.#due.has(inode)) known.delete(inode);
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

  /** Scans the next batch of entries. */
  async #advance(walk: Walk): Promise<void> {
    if (this.#isBlocked(walk)) {
      this.#suspended.set(walk.inode, walk.names);
      this.#walk = undefined;
      return;
    }
    const page = await walk.names.next(namesPerTurn);
    if (page === undefined) {
      this.#rests.set(walk.inode, walk.rest);
      this.#walk = undefined;
      return;
    }
    const expired: string[] = [];
    const toFree: Inode[] = [];
    const { reader } = this.#options;
    const parent = inodeOf(reader, page.directory);
    const lifetime = lifetimeIn(reader, page.directory);
    if (parent === undefined || lifetime === undefined) return;
    for (const { name, node } of page.found) {
      if (!this.#hasExpired(node, lifetime, walk.rest)) continue;
      if (lifetime.ttl.action === "delete") {
        // An entry that `expire` would keep must not cost a log entry in every scan.
        const isOver = node.kind !== "directory" || expiresWhenEmpty(node, parent, lifetime);
        if (isOver && isExpendable(reader, node)) expired.push(name);
      } else toFree.push(node);
    }
    await this.#expire(page.directory, expired, toFree, walk.rest);
  }

  /** Ends `rest` when the inode expires, if that is still to come. */
  #hasExpired(inode: Inode, lifetime: Lifetime, rest: Rest): boolean {
    if (hasExpired(inode, lifetime, this.#wallTime)) return true;
    rest.untilSec = Math.min(rest.untilSec, ttlStartOf(inode, lifetime).sec + lifetime.ttl.seconds);
    return false;
  }

  get #wallTime(): StateClock["wallTime"] {
    return this.#options.now().wallTime;
  }

  /** Applies a TTL that is set directly on a file. */
  async #expireFile(inode: Inode, ttl: Ttl, rest: Rest): Promise<void> {
    const { reader } = this.#options;
    if (!this.#hasExpired(inode, lifetimeOf(inode, ttl), rest)) return;
    const link = primaryLinkOf(reader, inode.id);
    if (link === undefined) return;
    if (ttl.action !== "delete") await this.#expire(link.parent, [], [inode], rest);
    else if (isExpendable(reader, inode)) await this.#expire(link.parent, [link.name], [], rest);
  }

  async #replicasOf(inode: Inode, rest: Rest): Promise<readonly CachedReplica[]> {
    const { reader, lookup, plan } = this.#options;
    const find: Caches["lookup"]["find"] = async (object) => {
      const cached = await lookup.find(object);
      if (cached.unanswered.length > 0) rest.untilSec = 0;
      return cached;
    };
    const isPinned = (treeOf(reader)?.pins ?? 0) > 0 && nearestValue(reader, inode.id, "pin");
    return isPinned ? [] : await replicasToFree({ reader, plan, lookup: { find } }, inode);
  }

  async #expire(
    directory: InodeId,
    names: readonly string[],
    toFree: readonly Inode[],
    rest: Rest,
  ): Promise<void> {
    const { propose, drop, leaderTerm } = this.#options;
    const replicas = (await Promise.all(toFree.map((file) => this.#replicasOf(file, rest)))).flat();
    if (replicas.length + names.length > 0) rest.untilSec = 0;
    if (replicas.length > 0) await drop(replicas, leaderTerm.signal);
    if (names.length === 0 || !this.#isTrusted) return;
    // Skip the deletion while write-back has a backlog. The next scan finds these names again.
    if (isUfsBehind(this.#options, directory)) return;
    const expire = (batch: string[]): Command => ({ kind: "expire", directory, names: batch });
    const commands = batchesOf(names, maxExpired).map(expire);
    await propose(commands, leaderTerm.signal);
  }
}
