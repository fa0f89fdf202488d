/** Warns of mounts whose readers mostly wait for cached metadata to be compared with the UFS. */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import { shellWord } from "../../lib/shell-word.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { newProblem, type Problem } from "../../rpc/protocol/problems.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Inode, Mount } from "../state/core/model.ts";
import { inodeOf, mountOf, pathOf } from "../state/core/queries.ts";
import { syncIntervalOf } from "../state/mounts/sync-interval.ts";

/** A mount is slow if some reader has waited during half of this time. */
const windowMs = 10_000;
/** Fewer waits point to a large listing or a struggling UFS, and not to the interval. */
const minWaits = 20;
const shownForMs = 120_000;
const hourMs = 3_600_000;
const maxMounts = 10_000;

interface SlowRevalidationOptions {
  readonly reader: PointReader;
  readonly clock: Clock;
  readonly syncIntervalMs: number;
}

/** All times are monotonic. */
export class SlowRevalidation {
  readonly #options: SlowRevalidationOptions;
  readonly #windows = lru<MountId, Record<"startMs" | "endMs" | "waitedMs" | "count", number>>(
    maxMounts,
  );
  readonly #slow = lru<MountId, { atMs: number; directory: InodeId; intervalMs: number }>(
    maxMounts,
  );

  constructor(options: SlowRevalidationOptions) {
    this.#options = options;
  }

  /** Records a wait for a successful comparison, which ends now. Concurrent waits count once. */
  noteWait({ id: directory, mountId }: Inode, startMs: number): void {
    const atMs = this.#options.clock.monotonicMs();
    let window = this.#windows.get(mountId);
    if (window === undefined || atMs - window.startMs > windowMs)
      this.#windows.set(mountId, (window = { startMs, endMs: startMs, waitedMs: 0, count: 0 }));
    window.waitedMs += atMs - Math.max(startMs, window.endMs);
    window.endMs = atMs;
    if (++window.count < minWaits || window.waitedMs < windowMs / 2) return;
    this.#windows.delete(mountId);
    const { intervalMs } = this.#intervalOf(directory);
    if (intervalMs >= 0) this.#slow.set(mountId, { atMs, directory, intervalMs });
  }

  /** Returns a warning for each mount that was slow recently, and still has the same interval. */
  problems(): Problem[] {
    const { reader, clock } = this.#options;
    return [...this.#slow].flatMap(([mountId, { atMs, directory, intervalMs }]) => {
      const mount = mountOf(reader, mountId);
      if (mount === undefined || mount.immutable === true) return [];
      if (clock.monotonicMs() - atMs > shownForMs) return [];
      const { from, intervalMs: currentMs } = this.#intervalOf(directory);
      if (currentMs !== intervalMs) return [];
      // A policy inside the mount would override one on its root. Its path may be private.
      const isInside = from && from !== mount.root && inodeOf(reader, from)?.mountId === mountId;
      const inner = isInside ? pathOf(reader, from) : undefined;
      const path = Buffer.from(pathOf(reader, mount.root) ?? "/", "latin1").toString();
      const target = inner === undefined ? shellWord(path) : "PATH";
      const hours = Math.max(1, Math.ceil((10 * intervalMs) / hourMs));
      return newProblem({
        kind: "slowRevalidation",
        mountId,
        message: `Readers of mount "${path}" keep waiting for cached metadata to be compared with the UFS`,
        hint: hintFor(mount, path, `weir policy set ${target} --sync-interval ${hours}h`),
        examples:
          inner === undefined ? [] : [{ path: inner, detail: "this PATH sets the interval" }],
      });
    });
  }

  #intervalOf(directory: InodeId) {
    return syncIntervalOf(this.#options.reader, directory, this.#options.syncIntervalMs);
  }
}

function hintFor({ uri, pendingOps }: Mount, path: string, lengthen: string): string {
  const hints = [`Compare less often: \`${lengthen}\``];
  if (capabilitiesOf({ uri }).hasNotifications)
    hints.push("Bucket notifications still show changes within seconds");
  if (path !== "/" && pendingOps === 0) {
    const command = `weir fs update-mount ${shellWord(path)} --immutable`;
    hints.push(`If nobody changes the data, make it a read-only data set: \`${command}\``);
  }
  return hints.join(". ");
}
