/**
 * Opens each mount's UFS on demand, with its own timeouts and circuit breaker. Mount ids are never
 * reused, so an open UFS stays valid until its mount is updated.
 */
import type { Clock } from "../../lib/clock.ts";
import { WeirError, hasCode } from "../../lib/errors.ts";
import { type MountId, rootMountId } from "../../lib/ids.ts";
import { MountCounters } from "../../rpc/mount-counters.ts";
import type { MountTarget } from "../../rpc/protocol/tasks.ts";
import type { WrongClock } from "../../rpc/protocol/worker/task-results.ts";
import type { UnhealthyMount } from "../../rpc/protocol/worker/heartbeats.ts";
import {
  defaultLimits,
  type GuardedUfs,
  type GuardLimits,
  guardUfs,
} from "../../ufs/resilience/guarded.ts";
import { noteRequest } from "../../ufs/resilience/progress.ts";
import { StoreClock } from "../../ufs/object-store/clock.ts";
import type { HiddenKey } from "../../ufs/object-store/encrypting-store.ts";
import { countedView, type OnRequest } from "../../ufs/request-kinds.ts";
import { timedView, type UfsObserver } from "../../ufs/timed.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";
import { UnionFileSystem } from "../../ufs/union/union.ts";
import { type Priority, rateLimitOptions, rateLimitsOf } from "../../lib/ufs-rate-limits.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { Throttle } from "../../ufs/rate-limits/throttle.ts";
import { throttledView } from "../../ufs/rate-limits/throttled.ts";
import type { Throttles } from "./throttles.ts";

/** The settings needed to open one UFS. `isTrial` is set if it is opened only to test them. */
export type UfsTarget = Pick<MountTarget, "uri" | "readOnly" | "options" | "disks"> & {
  readonly isTrial?: boolean | undefined;
};

export interface UfsMountsOptions {
  /** Fetches all mounts, and the key for their hidden objects, from a master. */
  readonly targets: () => Promise<{
    readonly mounts: readonly MountTarget[];
    readonly hiddenKey?: string | undefined;
  }>;
  readonly open: (
    target: UfsTarget,
    hiddenKey: HiddenKey,
    storeClock: StoreClock,
    onRequest: OnRequest,
  ) => Promise<UnderFileSystem>;
  readonly clock: Clock;
  readonly throttles: Throttles;
  /** Concurrent reads and stats per local UFS. Each can block an I/O thread. */
  readonly localInFlight: number;
  readonly observe?: UfsObserver | undefined;
  /** Overrides for the default limits. */
  readonly limits?: Partial<GuardLimits>;
}

/** Concurrent reads and stats per remote UFS. Its connection pool must be larger; see `maxSockets`. */
const remoteInFlight = 256;
/** Age at which the cached mount table is refreshed. */
const freshMs = 2000;
/** Call timeout for a UFS that is being checked before it is mounted. */
const onceLimitMs = 7000;

/** Loads only read, and each read can name its own priority. */
type View = Exclude<Priority, "load">;

interface Mounted {
  /** The serialized settings, to detect mount updates. */
  readonly key: string;
  /** The same UFS, by the priority that its calls have under a rate limit. */
  readonly views: Readonly<Record<View, UnderFileSystem>>;
  /**
   * The timeout and circuit breaker wrappers: one for a plain mount, or one per layer of a union.
   */
  readonly guards: readonly {
    readonly layer: string | undefined;
    readonly guard: GuardedUfs;
    readonly storeClock: StoreClock;
  }[];
}

export class UfsMounts {
  /** Bytes uploaded since the start, including those of failed attempts. */
  writtenBytes = 0;
  /** The requests that are not reported yet. */
  readonly byMount = new MountCounters();
  readonly #options: UfsMountsOptions;
  readonly #mounted = new Map<MountId, Mounted>();
  #hiddenKey: string | undefined;
  #knownMs = -Infinity;
  #refreshing: Promise<void> | undefined;

  constructor(options: UfsMountsOptions) {
    this.#options = options;
  }

  /** Returns a mount's UFS. @throws WeirError `NotFound` if it was unmounted; RPC errors */
  async get(id: MountId): Promise<UnderFileSystem> {
    if (this.#mounted.has(id)) this.#refreshIfOld();
    else await this.#refresh();
    const mounted = this.#mounted.get(id);
    if (mounted !== undefined) return mounted.views.demand;
    throw new WeirError("NotFound", `Cannot read from mount ${id}: it is not mounted any more`);
  }

  /** Returns the UFS for a task's mount, reopening it if the settings have changed. */
  use(target: MountTarget, view: View = "demand"): UnderFileSystem {
    this.#options.throttles.apply(rateLimitsOf(target));
    const key = keyOf(target);
    const known = this.#mounted.get(target.id);
    if (known?.key === key) return known.views[view];
    const mounted = this.#build(target, this.#options.limits);
    this.#mounted.set(target.id, { key, ...mounted });
    if (known !== undefined) retire(known);
    return mounted.views[view];
  }

  /** Opens a UFS that need not be mounted, calls `use`, and closes it. */
  async useOnce<T>(target: MountTarget, use: (ufs: UnderFileSystem) => Promise<T>): Promise<T> {
    const limits = { callMs: onceLimitMs, ...this.#options.limits };
    const ufs = this.#build({ ...target, isTrial: true }, limits).views.demand;
    try {
      return await use(ufs);
    } finally {
      // Do not wait: the UFS may be hung.
      void ufs.close().catch(() => undefined);
    }
  }

  /**
   * Tests that the root mount is writable. Other mounts are tested when they are added.
   * @throws WeirError `ConfigInvalid` if its local directory is missing; UFS and RPC errors
   */
  async checkRoot(): Promise<void> {
    const root = (await this.#targets()).find(({ id }) => id === rootMountId);
    if (root === undefined) return;
    try {
      // Only a missing directory stops the worker. A bare mount point recovers by itself.
      if (root.disks !== undefined)
        await this.useOnce({ ...root, disks: undefined }, (ufs) => ufs.stat(""));
      await this.useOnce(root, async (ufs) => ufs.checkWritable?.());
    } catch (cause) {
      const isMissing = hasCode(cause, "NotFound", "NotDirectory");
      if (!isMissing || !capabilitiesOf(root).isHostDirectory) throw cause;
      // Do not create the missing directory. It may belong on a shared file system that is not
      // mounted yet, and data would then go to the local disk instead.
      const hint = "create or mount the root UFS directory (master.rootUri) on this host";
      throw new WeirError("ConfigInvalid", `${cause.message}; ${hint}`, { cause });
    }
  }

  /** Lists the mounts whose UFS is unreachable. */
  unhealthy(): UnhealthyMount[] {
    const found = [...this.#mounted].flatMap(([mount, { guards }]) =>
      guards.flatMap(({ layer, guard }) => {
        const state = guard.health.unhealthy;
        if (state === undefined) return [];
        return [{ mount, ...state, ...(layer === undefined ? {} : { layer }) }];
      }),
    );
    // Refresh the mount table, so that an unreachable UFS stops being reported once it is
    // unmounted.
    if (found.length > 0) this.#refreshIfOld();
    return found;
  }

  /** Returns the first of a mount's object stores whose clock differs from this worker's. */
  wrongClockOf(id: MountId): WrongClock | undefined {
    for (const { layer, storeClock } of this.#mounted.get(id)?.guards ?? []) {
      if (storeClock.offsetMs !== undefined) return { layer, offsetMs: storeClock.offsetMs };
    }
    return undefined;
  }

  async close(): Promise<void> {
    await Promise.allSettled([...this.#mounted.values()].map(({ views }) => views.demand.close()));
  }

  #build(
    target: MountTarget & UfsTarget,
    limits: Partial<GuardLimits> | undefined,
  ): Omit<Mounted, "key"> {
    const { uri, readOnly, layers, writeLayer, disks, isTrial } = target;
    const throttleOf = (layer?: string) => this.#options.throttles.of(target.id, layer);
    const viewsBy = (viewOf: (view: View) => UnderFileSystem) => ({
      demand: viewOf("demand"),
      writeback: viewOf("writeback"),
    });
    if (layers === undefined) {
      const only = { layer: undefined, ...this.#guard(target, throttleOf(), limits) };
      return { views: viewsBy(only.viewOf), guards: [only] };
    }
    const guards = layers.map((layer) => ({
      layer: layer.name,
      ...this.#guard(
        { ...layer, id: target.id, disks, isTrial, readOnly: readOnly || layer.readOnly },
        throttleOf(layer.name),
        limits,
      ),
    }));
    const unionOf = (view: View) =>
      new UnionFileSystem({
        uri,
        layers: guards.map(({ layer, viewOf }) => ({ name: layer, ufs: viewOf(view) })),
        writeLayer: writeLayer ?? layers[0]!.name,
      });
    return { views: viewsBy(unionOf), guards };
  }

  #guard(
    target: UfsTarget & Pick<MountTarget, "id">,
    throttle: Throttle,
    limits: Partial<GuardLimits> | undefined,
  ) {
    const { open, clock, localInFlight, observe } = this.#options;
    const { uri, readOnly } = target;
    const { usesSystemCalls } = capabilitiesOf(target);
    const inFlight = usesSystemCalls ? localInFlight : remoteInFlight;
    const storeClock = new StoreClock();
    const count: OnRequest = (kind) => void (this.byMount.of(target.id)[`${kind}Requests`] += 1);
    const onRequest: OnRequest = (kind) => {
      count(kind);
      noteRequest();
      throttle.onRequest();
    };
    const guard = guardUfs({
      uri,
      readOnly,
      clock,
      open: () => open(target, () => this.hiddenKey(), storeClock, onRequest),
      onWritten: (bytes: number) => void (this.writtenBytes += bytes),
      limits: { ...defaultLimits, inFlight, ...limits },
    });
    const counted = usesSystemCalls ? countedView(guard, count) : guard;
    const timed = observe === undefined ? counted : timedView(counted, observe);
    const viewOf = (view: View) => throttledView(timed, throttle, view);
    return { guard, storeClock, viewOf };
  }

  async #targets(): Promise<readonly MountTarget[]> {
    const { mounts, hiddenKey } = await this.#options.targets();
    this.#hiddenKey ??= hiddenKey;
    return mounts;
  }

  async hiddenKey(): Promise<string> {
    if (this.#hiddenKey === undefined) await this.#targets();
    if (this.#hiddenKey !== undefined) return this.#hiddenKey;
    throw new WeirError("Unavailable", "Cannot use hidden objects: the cluster is still starting");
  }

  #refreshIfOld(): void {
    if (this.#options.clock.monotonicMs() - this.#knownMs < freshMs) return;
    // Keep using the cached table during the refresh.
    this.#refresh().catch(() => undefined);
  }

  #refresh(): Promise<void> {
    this.#refreshing ??= this.#learn().finally(() => {
      this.#refreshing = undefined;
    });
    return this.#refreshing;
  }

  async #learn(): Promise<void> {
    this.#knownMs = this.#options.clock.monotonicMs();
    const targets = await this.#targets();
    for (const target of targets) this.use(target);
    const ids = new Set(targets.map(({ id }) => id));
    for (const [id, mounted] of this.#mounted) {
      if (ids.has(id)) continue;
      this.#mounted.delete(id);
      this.#options.throttles.forget(id);
      retire(mounted);
    }
  }
}

/**
 * Closes the UFS clients of a removed or reconfigured mount once their running reads have finished.
 */
function retire({ guards }: Mounted): void {
  for (const { guard } of guards) guard.retire();
}

function keyOf({ uri, readOnly, options, layers, writeLayer, disks }: MountTarget): string {
  const sorted = (record: Readonly<Record<string, string>>) =>
    Object.entries(record)
      .filter(([key]) => !rateLimitOptions.includes(key))
      .sort(([a], [b]) => (a < b ? -1 : 1));
  const shownLayers = layers?.map((layer) => ({ ...layer, options: sorted(layer.options) }));
  return JSON.stringify([uri, readOnly, sorted(options), shownLayers, writeLayer, disks]);
}
