/** Measures the free space of a UFS, for `df`. */
import { type Clock, waitAtMost } from "../../lib/clock.ts";
import type { MountId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { Mount } from "../state/core/model.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import type { TaskDispatcher } from "./task-dispatcher.ts";

/** Shown for a UFS without a known limit, such as a bucket: 1 PiB. */
const unlimitedBytes = 2 ** 50;
const maxAgeMs = 2000;
/** Timeout of a free space query, so that `df` does not hang if the UFS is down. */
const timeoutMs = 1000;

interface Measurement {
  freeBytes: number;
  /**
   * When the cached value expires. It is Infinity while a query is in flight, so that queries to a
   * hung UFS do not pile up.
   */
  expiresAtMs: number;
  done: Promise<void>;
}

interface UfsFreeSpaceOptions {
  readonly run: TaskDispatcher["run"];
  readonly leaderTerm: LeaderTerm;
  readonly clock: Clock;
}

/**
 * Caches the free space of `file://` mounts, as measured by workers. One instance per leader term.
 */
export class UfsFreeSpace {
  readonly #options: UfsFreeSpaceOptions;
  readonly #known = new Map<MountId, Measurement>();

  constructor(options: UfsFreeSpaceOptions) {
    this.#options = options;
  }

  /** Returns the free bytes of a mount's UFS, or the last known value if the query times out. */
  async bytesOf(mount: Mount): Promise<number> {
    const { clock } = this.#options;
    const { uri } = mount.layers?.find(({ name }) => name === mount.writeLayer) ?? mount;
    if (!capabilitiesOf({ uri }).isHostDirectory) return unlimitedBytes;
    const known = this.#known.get(mount.id) ?? {
      freeBytes: unlimitedBytes,
      expiresAtMs: 0,
      done: Promise.resolve(),
    };
    this.#known.set(mount.id, known);
    if (clock.monotonicMs() >= known.expiresAtMs) {
      known.done = waitAtMost(timeoutMs, this.#measure(uri, known), clock);
    }
    await known.done;
    return known.freeBytes;
  }

  async #measure(uri: string, into: Measurement): Promise<void> {
    const { run, leaderTerm, clock } = this.#options;
    into.expiresAtMs = Number.POSITIVE_INFINITY;
    const asking = run({ kind: "freeSpace", uri }, { urgent: true }, leaderTerm.signal);
    const result = await asking.catch(() => undefined);
    if (result?.kind === "freeSpace") into.freeBytes = Math.min(result.bytes, unlimitedBytes);
    into.expiresAtMs = clock.monotonicMs() + maxAgeMs;
  }
}
