/**
 * The leader's index of the files that jobs with unpersisted outputs read through directory and
 * glob inputs. It is built one manifest page at a time.
 */
import type { InodeId, LineageId } from "../../lib/ids.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Lineage } from "../state/core/records/lineage.ts";
import { filesAmong, inputPageOf } from "../state/lineage/inputs.ts";
import { isInputAtRisk } from "./checkpoints/unpersisted-jobs.ts";

interface IndexedManifest {
  readonly manifest: number;
  /** Number of pages read so far. */
  pages: number;
  readonly versions: Map<InodeId, number>;
  isAtRisk: boolean;
}

export class ManifestIndex {
  readonly #reader: PointReader;
  readonly #byJob = new Map<LineageId, IndexedManifest>();

  constructor(reader: PointReader) {
    this.#reader = reader;
  }

  /** Indexes one more page, or forgets the job if there is no record. Returns true when done. */
  advance(id: LineageId, record: Lineage | undefined): boolean {
    if (record?.expansion === undefined || !record.committed) {
      this.#byJob.delete(id);
      return true;
    }
    const { manifest, pages } = record.expansion;
    let index = this.#byJob.get(id);
    if (index?.manifest !== manifest) {
      index = { manifest, pages: 0, versions: new Map(), isAtRisk: false };
      this.#byJob.set(id, index);
    }
    if (index.pages === pages) return true;
    for (const input of filesAmong(inputPageOf(this.#reader, record, ++index.pages))) {
      index.versions.set(input.inode, input.version);
      index.isAtRisk ||= isInputAtRisk(this.#reader, input);
    }
    return index.pages === pages;
  }

  /** Yields the jobs that read the file, with the version that each has read. */
  *readersOf(inode: InodeId): Generator<{ id: LineageId; version: number }> {
    for (const [id, { versions }] of this.#byJob) {
      const version = versions.get(inode);
      if (version !== undefined) yield { id, version };
    }
  }

  /** Handles the modification or deletion of a file. */
  changed(inode: InodeId): void {
    for (const { id, version } of this.readersOf(inode)) {
      this.#byJob.get(id)!.isAtRisk ||= isInputAtRisk(this.#reader, { inode, version });
    }
  }

  /** Returns whether a file in the job's manifest has been modified or deleted. */
  isAtRisk(id: LineageId): boolean {
    return this.#byJob.get(id)?.isAtRisk === true;
  }
}
