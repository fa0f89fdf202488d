/** A file with partly overwritten block files, for garbage collection tests. */
import type { InodeId, SessionId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { extentsOf } from "../../../src/master/reads/listings.ts";
import { sparseKey } from "../../../src/master/state/core/keys.ts";
import { blockFileOf } from "../../../src/master/state/core/block-file-queries.ts";
import type { Extent } from "../../../src/rpc/protocol/types/layouts.ts";
import { blockSizeBytes, commitCommand, type Machine } from "./machine-fixture.ts";

interface Writing {
  readonly release?: boolean;
  /** Number of dead bytes that precede the data in the block file. */
  readonly unnamed?: number;
  readonly holders?: readonly WorkerId[];
}

export class OverwrittenFile {
  readonly inode: InodeId;
  readonly #machine: Machine;
  readonly #session: SessionId;
  readonly #holders: readonly WorkerId[];

  constructor(machine: Machine, path: string, holders: readonly WorkerId[]) {
    this.#machine = machine;
    this.#holders = holders;
    this.#session = machine.openSession(1e9);
    this.inode = machine.create(path, { writeType: "MUST_CACHE" }).inode;
  }

  get of() {
    return this.#machine.inode(this.inode);
  }

  get isWanted(): boolean {
    return this.#machine.state.get(sparseKey(this.inode)) !== undefined;
  }

  blockFile(writeId: WriteId) {
    return blockFileOf(this.#machine.state, this.inode, writeId);
  }

  extents(): Promise<Extent[]> {
    return extentsOf(this.#machine.state, this.inode, { from: 0, to: this.of.size });
  }

  /** Writes bytes [from, to) in one commit and returns the write id. */
  write(from: number, to: number, how: Writing = {}): WriteId {
    const { release = true, unnamed = 0, holders = this.#holders } = how;
    const { inode } = this;
    const leased = this.#machine.done({ kind: "lease", inode }, this.#session);
    const writeId = leased.writeId!;
    const shift = (this.blockFile(writeId)?.size ?? 0) + unnamed - from;
    const extents: Extent[] = [];
    for (let fileOffset = from; fileOffset < to;) {
      const offset = (fileOffset + shift) % blockSizeBytes;
      const blockIndex = (fileOffset + shift - offset) / blockSizeBytes;
      const length = Math.min(to - fileOffset, blockSizeBytes - offset);
      extents.push({ fileOffset, length, writeId, blockIndex, offset });
      fileOffset += length;
    }
    const { size, version: baseVersion } = leased.status!;
    const commit = { inode, writeId, baseVersion, extents, holders, release };
    this.#machine.done(commitCommand({ ...commit, size: Math.max(size, to) }), this.#session);
    return writeId;
  }

  truncate(size: number): void {
    this.#machine.done({ kind: "truncate", inode: this.inode, size }, this.#session);
  }

  /** Overwrites the first block with new block files until garbage collection is requested. */
  churn(): void {
    while (!this.isWanted) this.write(0, blockSizeBytes - 10, { unnamed: 10 * blockSizeBytes });
  }
}
