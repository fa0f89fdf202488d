/**
 * Treats bucket notifications as hints to look a key up again. Runs for one leader term.
 *
 * Invariants
 * 1. Nothing in an event reaches the metastore. Changes come from the ordinary sync, so a lost,
 *    repeated, late or forged event can only change when that sync runs.
 * 2. A hint leaves the queue before its lookup starts, so a later event causes another lookup.
 * 3. A mount has at most `maxHints` hints, one per path. If one is given up, all metadata of the
 *    mount expires instead, and is compared with the UFS on its next access.
 */
import pMap from "p-map";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import type { MountId } from "../../lib/ids.ts";
import type { ObjectEvent } from "../../rpc/protocol/notifications.ts";
import { execute, type LeaderContext, repeatWhileLeading } from "../runtime/leader-loop.ts";
import { hasCode } from "../../lib/errors.ts";
import type { RetryPolicy } from "../../lib/retry/policies.ts";
import { backoffMs } from "../../lib/retry/retry.ts";
import { type MountTimers, withMountTimeout } from "../rate-limits/mount-timeout.ts";
import type { Mount } from "../state/core/model.ts";
import { mountOf, mountsOf } from "../state/core/queries.ts";
import { keyPathsOf } from "./key-paths.ts";
import { checkPath, type CheckSources } from "./path-check.ts";

export const maxHints = 10_000;
/** Events for one key are coalesced during the pause between two rounds. */
const pauseMs = 100;
const hintsPerRound = 256;
/** A quarter of the lookups that one worker runs for a mount, so that readers need not queue. */
const concurrency = 16;
const checkTimeoutMs = 15_000;
/** A deferred check waits for Weir's own write-back, and a failed one for the UFS. */
const rechecks = {
  deferred: { firstMs: pauseMs, maxMs: 2000 },
  failed: { firstMs: pauseMs, maxMs: 30_000 },
} satisfies Record<string, RetryPolicy>;
const maxAgeMs = 600_000;
/** Expiry recalls the mount's directory leases, so a lasting flood must not repeat it often. */
const expiryIntervalMs = 60_000;
const operation = "Cannot process bucket notifications";

/** Times are cluster times. */
interface Hint {
  readonly isRemoval: boolean;
  readonly sinceMs: number;
  readonly dueMs: number;
  readonly attempts: number;
}

interface MountQueue {
  readonly hints: Map<string, Hint>;
  mustExpire: boolean;
  nextExpiryMs: number;
}

type Options = LeaderContext &
  MountTimers &
  CheckSources & { readonly clusterTimeMs: () => number };

export class ChangeHints {
  readonly events = { queued: 0, coalesced: 0, ignored: 0, overflowed: 0 };
  readonly checks = { checked: 0, uncached: 0, deferred: 0, unbounded: 0, invalid: 0, failed: 0 };
  expiries = 0;
  readonly #options: Options;
  readonly #failures: FailureLog;
  readonly #queues = new Map<MountId, MountQueue>();
  #runningCount = 0;

  constructor(options: Options) {
    this.#options = options;
    this.#failures = new FailureLog("the check of a notified key", options, {
      hint: "Run weir status to see whether the UFS is reachable",
    });
  }

  /** The number of paths that are waiting or being checked. */
  get pendingCount(): number {
    return [...this.#queues.values()].reduce((n, { hints }) => n + hints.size, this.#runningCount);
  }

  notify(events: readonly ObjectEvent[]): void {
    const { reader, clusterTimeMs } = this.#options;
    const mounts = mountsOf(reader).map((mount) => ({ id: mount.id, pathsOf: keyPathsOf(mount) }));
    for (const event of events) {
      const hint = { isRemoval: event.isRemoval, sinceMs: clusterTimeMs(), dueMs: 0, attempts: 0 };
      const [result = "ignored"] = mounts.flatMap(({ id, pathsOf }) =>
        pathsOf(event).map((path) => add(this.#queueOf(id), path, hint)),
      );
      this.events[result]++;
    }
  }

  /** Each mount has its own loop, so that an unreachable bucket delays no other. */
  #queueOf(id: MountId): MountQueue {
    const known = this.#queues.get(id);
    if (known !== undefined) return known;
    const { reader, clusterTimeMs } = this.#options;
    const queue: MountQueue = { hints: new Map(), mustExpire: false, nextExpiryMs: 0 };
    this.#queues.set(id, queue);
    void repeatWhileLeading(this.#options, {
      operation,
      pauseMs,
      step: () => this.#runRound(mountOf(reader, id)!, queue),
      isDone: () => {
        const { hints, mustExpire, nextExpiryMs } = queue;
        const isIdle = hints.size === 0 && !mustExpire && clusterTimeMs() >= nextExpiryMs;
        return (isIdle || !this.#isMutable(id)) && this.#queues.delete(id);
      },
    });
    return queue;
  }

  #isMutable(id: MountId): boolean {
    const mount = mountOf(this.#options.reader, id);
    return mount !== undefined && mount.immutable !== true;
  }

  async #runRound(mount: Mount, queue: MountQueue): Promise<void> {
    const nowMs = this.#options.clusterTimeMs();
    if (queue.mustExpire && nowMs >= queue.nextExpiryMs) return this.#expire(mount, queue);
    const due: string[] = [];
    for (const [path, { dueMs }] of queue.hints) {
      if (dueMs <= nowMs && due.push(path) === hintsPerRound) break;
    }
    await pMap(due, (path) => this.#check(mount, queue, path), { concurrency });
  }

  async #check({ id, root }: Mount, queue: MountQueue, path: string): Promise<void> {
    const { leaderTerm, clusterTimeMs } = this.#options;
    if (leaderTerm.signal.aborted || !this.#isMutable(id)) return;
    const hint = queue.hints.get(path)!;
    const { sinceMs, attempts } = hint;
    queue.hints.delete(path);
    this.#runningCount++;
    const timeout = { mount: id, timeoutMs: checkTimeoutMs };
    const { result, emptied } = await withMountTimeout(
      this.#options,
      timeout,
      leaderTerm.signal,
      (signal) => checkPath(this.#options, { root, path, sinceMs }, signal),
    ).catch((error: unknown) => {
      // A forged event can name a key that the server never accepts. Retrying it would end with the
      // expiry of the whole mount, so it is dropped.
      const isInvalid = hasCode(error, "InvalidArgument", "NameTooLong", "UfsRejected");
      if (!isInvalid) this.#failures.failed(error, { mountId: id }, `${id}/${path}`);
      return { result: isInvalid ? "invalid" : "failed", emptied: undefined } as const;
    });
    this.#runningCount--;
    this.checks[result]++;
    if (result !== "failed") this.#failures.succeeded(`${id}/${path}`);
    if (result === "deferred" || result === "failed") {
      const dueMs = clusterTimeMs() + backoffMs(rechecks[result], attempts);
      if (dueMs - sinceMs > maxAgeMs) queue.mustExpire = true;
      else add(queue, path, { ...hint, dueMs, attempts: attempts + 1 });
    } else if (result === "unbounded") {
      queue.mustExpire = true;
    } else if (hint.isRemoval && emptied !== undefined) {
      // Deleting "d/f", the last object below "d/", makes "d" disappear too. The bucket sends no event
      // for that, so "d" gets a hint of its own.
      add(queue, emptied, hint);
    }
  }

  async #expire({ id }: Mount, queue: MountQueue): Promise<void> {
    const { leaderTerm, clusterTimeMs, logger } = this.#options;
    // An event that arrives while the command is in flight may report a change after the expiry. If the
    // queue were cleared afterwards, that event would be lost.
    queue.hints.clear();
    queue.mustExpire = false;
    try {
      const command = { kind: "expireMount", mount: id } as const;
      await execute(this.#options, command, operation, leaderTerm.signal);
    } catch (error) {
      queue.mustExpire = true;
      throw error;
    }
    queue.nextExpiryMs = clusterTimeMs() + expiryIntervalMs;
    this.expiries++;
    logger.info({ mountId: id }, "cannot check each notified key; expired the mount's metadata");
  }
}

function add(queue: MountQueue, path: string, hint: Hint): "queued" | "coalesced" | "overflowed" {
  const known = queue.hints.get(path);
  if (known === undefined && queue.hints.size >= maxHints) {
    queue.mustExpire = true;
    return "overflowed";
  }
  const isRemoval = hint.isRemoval || known?.isRemoval === true;
  const sinceMs = Math.max(hint.sinceMs, known?.sinceMs ?? 0);
  queue.hints.set(path, { ...hint, isRemoval, sinceMs });
  return known === undefined ? "queued" : "coalesced";
}
