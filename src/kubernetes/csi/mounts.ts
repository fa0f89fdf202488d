/**
 * The mounts of one node. Each runs in a mount pod, and is bound to one target per pod that uses it.
 *
 * Invariants
 * 1. All state is in the mounts' records, the mount table and the Kubernetes API, so the driver may
 *    be killed at any point. kubelet repeats its call, or `repair` finishes the work.
 * 2. A target is recorded before it is bound, and until it is unmounted.
 * 3. A running mount pod is stopped only if it has no target, and is never used again after that.
 * 4. Changes to one mount run one at a time, and never wait for another mount.
 */
import { existsSync } from "node:fs";
import { dirname } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { isWeirMount, mountAt, mountTable } from "../../lib/os/mount-table.ts";
import { kubernetesError } from "../client.ts";
import { bind, removeMountPoint } from "./binds.ts";
import { hasEnded, type MountPods } from "./mount-pods.ts";
import { MountState } from "./mount-state.ts";
import type { Volume } from "./volume.ts";

export interface MountsOptions {
  /** The directory of the records. It has the same path on the node and in this container. */
  readonly stateDir: string;
  readonly maxMountsPerNamespace: number;
  readonly pods: MountPods;
  readonly logger: Logger;
}

export class Mounts {
  readonly #options: MountsOptions;
  /** The last queued change of each busy mount, by name. */
  readonly #queues = new Map<string, Promise<void>>();

  constructor(options: MountsOptions) {
    this.#options = options;
  }

  /**
   * Mounts a volume at `target`. kubelet repeats this call while the pod runs, which renews the
   * credentials. Calls for one target must not overlap.
   */
  async publish(volume: Volume, target: string): Promise<void> {
    const { pods, logger } = this.#options;
    const current = this.#mountOf(target);
    if (current !== undefined && isWeirMount(mountAt(target))) {
      current.renew(volume);
      return;
    }
    if (current !== undefined) await this.unpublish(target);
    const key = pods.nameOf({ ...volume, token: "", ca: "" });
    const mount = this.#mountFor(volume, key);
    await this.#change(mount, async () => {
      if (!mount.isUsed()) {
        await this.#remove(mount);
        this.#checkLimit(volume);
        mount.create(volume, key);
      } else if (!mount.serves(volume, key)) {
        const reason = "the credentials were renewed while this request waited";
        throw new WeirError("Unavailable", `Cannot mount "${volume.path}": ${reason}`);
      }
      mount.addTarget(target);
      try {
        await pods.start(mount);
        await pods.awaitServing(mount);
        await bind({ source: mount.mountPoint, target });
      } catch (error) {
        await this.#release(mount, target).catch((thrown: unknown) => this.#warn(mount, thrown));
        throw error;
      }
      logger.info({ mount: mount.name, target }, "published a volume");
    });
  }

  /** Unmounts `target`. For a mount's last target, waits until the mount pod has stopped. */
  async unpublish(target: string): Promise<void> {
    const mount = this.#mountOf(target);
    if (mount === undefined) await removeMountPoint(target);
    else await this.#change(mount, () => this.#release(mount, target));
  }

  /**
   * Restores pods' access after a mount pod has restarted, by binding its new FUSE mount on top of
   * the dead one at each target. Runs in the background.
   */
  rebind(): void {
    const mounts = MountState.list(this.#options.stateDir);
    if (mounts.length === 0) return;
    const topmost = new Map(mountTable().map((each) => [each.mountPoint, each.device]));
    for (const mount of mounts) {
      const device = topmost.get(mount.mountPoint);
      const stale = mount.targets().filter((each) => (topmost.get(each) ?? device) !== device);
      if (device === undefined || stale.length === 0) continue;
      this.#changeIfIdle(mount, async () => {
        for (const target of stale) await bind({ source: mount.mountPoint, target });
        this.#options.logger.warn({ mount: mount.name, targets: stale }, "replaced a dead mount");
      });
    }
  }

  /** Replaces missing mount pods and removes unused ones, in the background. */
  async repair(): Promise<void> {
    const { stateDir, pods } = this.#options;
    const existing = await pods.list();
    const recorded = MountState.list(stateDir).map(({ name }) => name);
    for (const name of new Set([...recorded, ...existing.keys()])) {
      const mount = new MountState(stateDir, name);
      const pod = existing.get(name);
      this.#changeIfIdle(mount, async () => {
        for (const target of mount.targets()) {
          if (!existsSync(dirname(target))) mount.removeTarget(target);
        }
        if (!mount.isUsed()) await this.#remove(mount);
        else if (pod === undefined || hasEnded(pod)) await pods.start(mount);
      });
    }
  }

  /** Returns the running mount that the volume may share, or else an unused record. */
  #mountFor(volume: Volume, key: string): MountState {
    const { stateDir, pods } = this.#options;
    const running = MountState.list(stateDir).find((each) => each.serves(volume, key));
    if (running !== undefined) return running;
    // Find an unused name. The name derives from the token, but a mount that started with this
    // token may have been given a newer one since. The old token may be revoked, so its holder must
    // not share that mount.
    for (let suffix = 0; ; suffix++) {
      const mount = new MountState(stateDir, `${pods.nameOf(volume)}-${suffix}`);
      if (!mount.isUsed()) return mount;
    }
  }

  #mountOf(target: string): MountState | undefined {
    return MountState.list(this.#options.stateDir).find((each) => each.targets().includes(target));
  }

  /**
   * Limits the mounts per namespace. Mount pods count against no tenant's quota, so one tenant
   * could otherwise fill a node.
   */
  #checkLimit({ namespace, path }: Volume): void {
    const { stateDir, maxMountsPerNamespace } = this.#options;
    const { length } = MountState.list(stateDir).filter(
      (each) => each.isUsed() && each.volume().namespace === namespace,
    );
    if (length < maxMountsPerNamespace) return;
    throw new WeirError(
      "QuotaExceeded",
      `Cannot mount "${path}": the namespace has ${length} mounts on this node. Hint: share a PersistentVolumeClaim, or raise csi.maxMountsPerNamespace`,
    );
  }

  async #release(mount: MountState, target: string): Promise<void> {
    await removeMountPoint(target);
    mount.removeTarget(target);
    if (!mount.isUsed()) await this.#remove(mount);
  }

  async #remove(mount: MountState): Promise<void> {
    const { pods, logger } = this.#options;
    await pods.stop(mount);
    if (mount.hasSessionFile()) {
      logger.error({ mount: mount.name }, "the mount did not stop cleanly; writes may be lost");
      await pods
        .reportFailedFlush(mount)
        .catch((err: unknown) => logger.warn({ err }, "cannot record an event"));
    }
    await mount.remove();
  }

  async #change({ name }: MountState, change: () => Promise<void>): Promise<void> {
    const done = (this.#queues.get(name) ?? Promise.resolve()).then(change, change);
    this.#queues.set(name, done);
    try {
      await done;
    } finally {
      if (this.#queues.get(name) === done) this.#queues.delete(name);
    }
  }

  #changeIfIdle(mount: MountState, change: () => Promise<void>): void {
    if (this.#queues.has(mount.name)) return;
    this.#change(mount, change).catch((thrown: unknown) => this.#warn(mount, thrown));
  }

  #warn({ name }: MountState, thrown: unknown): void {
    const { message } = kubernetesError(thrown, "Cannot update the mount");
    this.#options.logger.warn({ mount: name, error: message }, "a repair will be tried again");
  }
}
