/**
 * Tracks the directory entries that write-back has recently changed in a UFS. When a UFS listing
 * races with write-back, only those entries are ignored. Rejecting the whole listing would mean
 * that a busy directory could never be synced.
 */
import type { InodeId } from "../../lib/ids.ts";
import type { StateEvent } from "../state/context/context.ts";
import { arrivalKey, tombstoneKey } from "../state/core/keys.ts";
import type { Inode } from "../state/core/model.ts";
import { edgeOf, inodeOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";
import { isReserved } from "../state/writeback/reserved-entries.ts";
import { uploadOpOf } from "../state/core/file-states.ts";

const namesPerGeneration = 20_000;

export class ChangedNames {
  readonly #reader: PointReader;
  /**
   * Maps `directory/name` to the log index of that entry's last change, and `directory/` to the
   * index of the last change to any entry in the directory. `directory//` stands for its last
   * change by a sync.
   */
  #young = new Map<string, number>();
  #old = new Map<string, number>();
  #oldUpToIndex = 0;
  #evictedUpToIndex = 0;

  constructor(reader: PointReader) {
    this.#reader = reader;
  }

  /** Handles the events of the log entry at `index`. */
  applied(events: readonly StateEvent[], index: number): void {
    for (const event of events) {
      if (event.kind === "ufsLoaded") this.#young.set(`${event.directory}//`, index);
      if (event.kind !== "ufsChanged") continue;
      for (const { parent, name } of event.names) {
        this.#young.set(`${parent}/${name}`, index).set(`${parent}/`, index);
      }
    }
    if (this.#young.size < namesPerGeneration) return;
    this.#evictedUpToIndex = this.#oldUpToIndex;
    this.#oldUpToIndex = index;
    this.#old = this.#young;
    this.#young = new Map();
  }

  /**
   * Returns true if write-back changed the directory after log index `index` and all the changed
   * names are still known. A UFS listing taken at `index` can then be used for the other names.
   */
  covers(directory: InodeId, index: number): boolean {
    const found = inodeOf(this.#reader, directory);
    if (found?.loaded !== true || index < this.#evictedUpToIndex) return false;
    return index < found.removedIndex && found.removedIndex <= this.#changedAt(directory, "");
  }

  /**
   * Returns whether a UFS listing taken at log `index` is still valid for a name: write-back has
   * not changed the name since, and has no change queued. Operations queued after this check do not
   * matter, because they cannot finish before the listing is applied.
   */
  isUnchanged(directory: InodeId, name: string, index: number): boolean {
    return (
      this.#changedAt(directory, name) <= index && !hasQueuedChange(this.#reader, directory, name)
    );
  }

  /** Returns true if neither write-back nor a sync has changed a directory after log `index`. */
  isUntouched({ id, removedIndex }: Inode, index: number): boolean {
    return Math.max(removedIndex, this.#changedAt(id, "/"), this.#evictedUpToIndex) <= index;
  }

  #changedAt(directory: InodeId, name: string): number {
    const key = `${directory}/${name}`;
    return this.#young.get(key) ?? this.#old.get(key) ?? 0;
  }
}

function hasQueuedChange(reader: PointReader, directory: InodeId, name: string): boolean {
  if (reader.get(tombstoneKey(directory, name)) !== undefined) return true;
  if (reader.get(arrivalKey(directory, name)) !== undefined) return true;
  if (isReserved(reader, { parent: directory, name })) return true;
  const edge = edgeOf(reader, directory, name);
  const child = edge && inodeOf(reader, edge.child);
  return uploadOpOf(child) !== undefined || child?.attributesOp !== undefined;
}
