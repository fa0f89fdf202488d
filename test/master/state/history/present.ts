/** Picks random command arguments from the current state, and occasionally nonexistent ones. */
import type { Random } from "../../../../src/lib/clock.ts";
import {
  type InodeId,
  type LineageId,
  rootInodeId,
  type SessionId,
  type WritebackOpId,
  type WorkerId,
} from "../../../../src/lib/ids.ts";
import { decode, type Schema } from "../../../../src/lib/codec/schema.ts";
import {
  firstIdOf,
  inodeAtEnd,
  lineageOfKey,
  nameOfEdge,
} from "../../../../src/master/state/core/keys.ts";
import * as model from "../../../../src/master/state/core/model.ts";
import * as lineageModel from "../../../../src/master/state/core/records/lineage.ts";
import * as writebackModel from "../../../../src/master/state/core/records/writeback.ts";
import { inodeOf, isReachable } from "../../../../src/master/state/core/queries.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import type { Machine } from "../machine-fixture.ts";
import { directoryLeases, recallOf } from "../../../../src/master/state/directory-leases/table.ts";
import type { LeaseRecall } from "../../../../src/rpc/protocol/directory-leases.ts";
import {
  type TrashRecord,
  trashRecord,
} from "../../../../src/master/state/retention/trash-items.ts";

export type CommandOf<K extends Command["kind"]> = Extract<Command, { kind: K }>;

/** One generator per command kind. A missing kind is a compile error. */
export type Makers<K extends Command["kind"]> = {
  readonly [Kind in K]: (present: Present) => CommandOf<Kind>;
};

/** An id that no inode, session or other object has. */
const nobody = 999_999;

export const names = ["a", "b", "c", "d"] as const;

/** An existing directory entry. */
export interface Named {
  readonly parent: InodeId;
  readonly name: string;
  readonly child: InodeId;
}

export class Present {
  readonly machine: Machine;
  readonly #random: Random;
  /** The requesting session, or 0 for the leader. */
  readonly session: SessionId;
  readonly #rows = new Map<string, readonly unknown[]>();

  constructor(machine: Machine, random: Random, session: SessionId) {
    this.machine = machine;
    this.#random = random;
    this.session = session;
  }

  below(limit: number): number {
    return this.#random.below(limit);
  }

  /** Returns true with probability 1 / `times`. */
  once(times: number): boolean {
    return this.#random.below(times) === 0;
  }

  /** Picks a random element. */
  one<T>(of: readonly [T, ...T[]] | readonly T[]): T {
    return of[this.#random.below(of.length)]!;
  }

  /** Randomly returns the value or undefined. */
  perhaps<T>(value: T): T | undefined {
    return this.once(2) ? value : undefined;
  }

  /** Picks one of the ids. Returns an unused id occasionally, or if the list is empty. */
  id<T extends number>(of: readonly T[]): T {
    return of.length === 0 || this.once(40) ? (nobody as T) : this.one(of);
  }

  /** Picks a random subset, preserving order. */
  some<T>(of: readonly T[], max: number): T[] {
    return of.filter(() => !this.once(3)).slice(0, max);
  }

  /** Returns all records of a table. */
  records<T>(word: string, schema: Schema<T>): readonly T[] {
    return this.#all(word, (key, value) => decode(schema, value, key));
  }

  /** Returns all keys with the prefix. */
  keys(prefix: string): readonly string[] {
    return this.#all(`${prefix} keys`, (key) => key, prefix);
  }

  #all<T>(what: string, take: (key: string, value: Uint8Array) => T, prefix = what): readonly T[] {
    const known = this.#rows.get(what) as readonly T[] | undefined;
    if (known !== undefined) return known;
    const found = this.machine.state.entries(prefix).map(([key, value]) => take(key, value));
    this.#rows.set(what, found);
    return found;
  }

  inodes(fits: (inode: model.Inode) => boolean = () => true): readonly InodeId[] {
    return this.records("inode/", model.inode)
      .filter(fits)
      .map(({ id }) => id);
  }

  file(fits: (inode: model.Inode) => boolean = () => true): InodeId {
    const files = this.inodes((inode) => inode.kind === "file");
    const fitting = this.inodes((inode) => inode.kind === "file" && fits(inode));
    return this.id(fitting.length > 0 && !this.once(5) ? fitting : files);
  }

  versionOf(inode: InodeId): number {
    return inodeOf(this.machine.state, inode)?.version ?? 1;
  }

  /** Picks a directory, usually one that accepts new entries. */
  directory(): InodeId {
    if (this.once(3)) return rootInodeId;
    const reachable = this.inodes(
      (inode) => inode.kind === "directory" && isReachable(this.machine.state, inode.id),
    );
    return this.id(this.once(12) ? this.inodes((inode) => inode.kind === "directory") : reachable);
  }

  name(): string {
    return this.once(60) ? this.one(["", "..", "x".repeat(256)]) : this.one(names);
  }

  /** Picks a directory entry whose inode matches, or any entry if none does. */
  edge(fits: (inode: model.Inode) => boolean = () => true): Named {
    const edges = this.edges();
    const byId = new Map(this.records("inode/", model.inode).map((inode) => [inode.id, inode]));
    const fitting = edges.filter(({ child }) => fits(byId.get(child)!));
    if (fitting.length === 0 || this.once(15)) {
      return { parent: this.directory(), name: this.name(), child: this.id(this.inodes()) };
    }
    return this.one(fitting);
  }

  edges(): readonly Named[] {
    return this.#all("edge/", (key, value): Named => {
      const parent = firstIdOf(key) as InodeId;
      return { parent, name: nameOfEdge(key), child: decode(model.edge, value, key).child };
    });
  }

  /** Picks recalls for some of the directory leases. */
  recalls(): LeaseRecall[] {
    const rows = this.records("dirlease/", directoryLeases);
    const leases = this.some(
      rows.flatMap(({ items }) => items),
      8,
    );
    return leases.map((lease) => recallOf(lease, this.once(4)));
  }

  trashItem(): Pick<TrashRecord, "path" | "id"> & Partial<TrashRecord> {
    const items = this.records("trash/", trashRecord);
    return items.length === 0 ? { path: "/a", id: nobody } : this.one(items);
  }

  upload(): number {
    return this.id(this.keys("upload/").map(firstIdOf));
  }

  sessions(): readonly SessionId[] {
    return this.keys("session/").map((key) => firstIdOf(key) as SessionId);
  }

  /** Picks the next session: usually one with an open file, occasionally the leader. */
  client(): SessionId {
    const holders = this.keys("lease/").map((key) => firstIdOf(key) as SessionId);
    const all = holders.length > 0 && !this.once(3) ? holders : this.sessions();
    return all.length === 0 || this.once(10) ? (0 as SessionId) : this.one(all);
  }

  workers(): readonly WorkerId[] {
    return this.records("worker/", model.worker).map(({ id }) => id);
  }

  /** Picks at least one worker, if any exist. */
  holders(): WorkerId[] {
    return [...new Set([this.id(this.workers()), this.id(this.workers())])];
  }

  /** Picks a file leased by the requesting session. */
  leased(): model.Inode | undefined {
    const held = this.records("inode/", model.inode).filter(
      ({ lease }) => lease?.session === this.session,
    );
    return held.length === 0 ? undefined : this.one(held);
  }

  /** A file that has locks, or soon may. */
  locked(): InodeId {
    const locked = this.keys("lock/").map(inodeAtEnd);
    return locked.length > 0 && !this.once(4) ? this.one(locked) : this.file();
  }

  /** Returns the inode ids that end the keys of a table. */
  marked(word: string): readonly InodeId[] {
    return this.keys(word).map(inodeAtEnd);
  }

  /** Picks a queued write-back operation, usually one that matches `isFailed`. */
  writebackEntry(isFailed: boolean): WritebackOpId {
    const queued = this.records("ufsop/", writebackModel.writebackOp);
    const [oldest] = queued;
    if (oldest !== undefined && oldest.queuedMs === undefined) return oldest.id;
    const fitting = queued.filter(({ failed }) => (failed !== undefined) === isFailed);
    return this.id((fitting.length > 0 && !this.once(8) ? fitting : queued).map(({ id }) => id));
  }

  /** Picks a matching lineage, if there is one. */
  lineage(fits: (lineage: lineageModel.Lineage) => boolean = () => true): {
    readonly id: LineageId;
    readonly of: lineageModel.Lineage | undefined;
  } {
    const all = this.#all("lineage/", (key, value) => {
      return { id: lineageOfKey(key), of: decode(lineageModel.lineage, value, key) };
    });
    const fitting = all.filter(({ of }) => fits(of));
    const some = fitting.length > 0 && !this.once(8) ? fitting : all;
    return some.length === 0 ? { id: nobody as LineageId, of: undefined } : this.one(some);
  }

  caller() {
    return this.once(2) ? { uid: 7, gid: 7, groups: [1000] } : { uid: 1000, gid: 1000, groups: [] };
  }
}
