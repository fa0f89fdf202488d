/**
 * Containers on their way from one directory to another. Their bytes are charged to both until the former file is gone.
 *
 * Invariant: a container is described in one place at least at any time; where a kill leaves two, the later one counts.
 */
import { unlink } from "node:fs/promises";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { Container } from "./block-file.ts";
import { copyData, putAside, removeCopy, removeSidecars, writeSidecar } from "./data-files.ts";
import type { Opened } from "../integrity/replica-checks.ts";
import { isFullDisk } from "../integrity/disk-errors.ts";
import type { FileRemovals } from "./file-removals.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";
import type { Tier } from "../tiers/tiers.ts";

export interface ContainerMovesOptions {
  readonly removals: FileRemovals;
  readonly open: (container: Container) => Promise<Opened<TierFile>>;
  /** These blocks turned out to be damaged, and no others. */
  readonly noteDamage: (container: Container, blocks: readonly number[]) => void;
  /** So many bytes more are charged for a container than before it was moved. */
  readonly grown: (container: Container, bytes: number) => void;
}

export class ContainerMoves {
  readonly #options: ContainerMovesOptions;

  constructor(options: ContainerMovesOptions) {
    this.#options = options;
  }

  /**
   * Has a container lie in another tier, or elsewhere in its own, where `bytes` more are charged for it. The caller is the
   * only one that adds to it. With `salvage` it is moved though some of it cannot be read.
   * @throws WeirError `Corrupt` when it is damaged, `NotFound` when it was dropped meanwhile, `Busy` when the tier has a file of
   *   it already; then it is where it was
   */
  async move(
    container: Container,
    tier: Tier,
    { bytes, salvage }: { readonly bytes: number; readonly salvage: boolean },
  ): Promise<void> {
    const directory = tier.directoryFor(container);
    if (directory === undefined) {
      const is = "no directory in service is without a file of it";
      throw new WeirError("Busy", `Cannot move container "${container.key}": ${is}`);
    }
    const reserved = container.bytes + bytes;
    directory.usedBytes += reserved;
    const sync = container.kept && directory.persistent;
    let damaged: readonly number[];
    try {
      damaged = await this.#copy(container, directory, { sync, salvage });
      await container.sidecarWrites.catch(() => undefined);
      if (container.dropped) {
        throw new WeirError("NotFound", `Cannot move container "${container.key}": it was dropped`);
      }
    } catch (error) {
      directory.usedBytes -= reserved;
      // What was reserved there is no room either.
      if (isFullDisk(error)) directory.noteError(error, "write");
      await this.#removeFrom(directory, container.key);
      throw error;
    }
    // Before anybody gets the new file to read it without comparing.
    this.#options.noteDamage(container, damaged);
    const { path, key, syncedRevision } = container;
    const former = { directory: container.directory, tier: container.tier, bytes: container.bytes };
    this.#settleIn(container, { directory, tier, bytes: former.bytes + bytes, syncedRevision: 0 });
    // Damaged blocks may have gone meanwhile.
    directory.usedBytes += container.bytes - reserved;
    try {
      await writeSidecar(container, { sync });
    } catch (error) {
      // What is dropped is nowhere any more.
      if (!container.dropped) {
        directory.usedBytes -= container.bytes;
        this.#settleIn(container, { ...former, syncedRevision });
        await this.#removeFrom(directory, container.key);
        throw error;
      }
    }
    container.isUnsure = false;
    container.isStranded = false;
    container.hasFailedSync = false;
    if (damaged.length === 0 || container.dropped) {
      await removeSidecars(former.directory, key).catch(() => undefined);
      const { directory: left, bytes: freed } = former;
      container.formerFiles = [...container.formerFiles, { directory: left, path, bytes: freed }];
      this.settleLeases(container);
      return;
    }
    // The disk may give more of it one day.
    former.directory.usedBytes -= former.bytes;
    await putAside(former.directory, container.key).catch(() => undefined);
  }

  /** To be called when leases of a container ended: frees what only they held. */
  settleLeases(container: Container): void {
    if (container.leases > 0) return;
    for (const { directory, path, bytes } of container.takeFormerFiles()) {
      directory.usedBytes -= bytes;
      const remove = () => directory.call(() => unlink(path));
      this.#options.removals.add(container.key, directory, remove);
    }
  }

  /** Takes away what a move left that did not come to its end. Never rejects. */
  async #removeFrom(directory: TierDirectory, key: string): Promise<void> {
    const remove = () => removeCopy(directory, key);
    await remove().catch(() => {
      if (directory.hangs) this.#options.removals.add(key, directory, remove);
    });
  }

  async #copy(
    container: Container,
    directory: TierDirectory,
    options: { readonly sync: boolean; readonly salvage: boolean },
  ): Promise<readonly number[]> {
    // No other container of this name is made meanwhile, but files of former ones may still be on their way out.
    await this.#options.removals.of(container.key);
    const { file: source } = await this.#options.open(container);
    try {
      return await copyData(container, source, directory, options);
    } catch (error) {
      // What the disk does not give is `Corrupt`: all else is said of the one that takes it.
      if (!hasCode(error, "Corrupt")) directory.noteError(error, "write");
      throw error;
    } finally {
      await source.close();
    }
  }

  /** Has a container count where it lies from now on, as warm as it was. */
  #settleIn(
    container: Container,
    place: Pick<Container, "directory" | "tier" | "bytes" | "syncedRevision">,
  ): void {
    const { containers } = container.tier;
    const warmth = containers.rankOf(container);
    containers.delete(container);
    this.#options.grown(container, place.bytes - container.bytes);
    Object.assign(container, place);
    // What was dropped meanwhile is nowhere.
    if (warmth !== undefined) place.tier.containers.set(container, warmth);
  }
}
