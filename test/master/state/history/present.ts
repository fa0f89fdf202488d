/** What there is in a state, for commands that are to be about something: drawn by chance, now and then what is not there. */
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
import { inodeOf, isReachable } from "../../../../src/master/state/core/queries.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import type { Machine } from "../machine-fixture.ts";

export type Of<K extends Command["kind"]> = Extract<Command, { kind: K }>;

/** Makes a command of each kind: a kind without one does not compile. */
export type Makers<K extends Command["kind"]> = {
  readonly [Kind in K]: (present: Present) => Of<Kind>;
};

/** An inode, a session …: of an id that nothing has. */
const nobody = 999_999;

export const names = ["a", "b", "c", "d"] as const;

/** A name that exists. */
export interface Named {
  readonly parent: InodeId;
  readonly name: string;
  readonly child: InodeId;
}

export class Present {
  readonly machine: Machine;
  readonly #random: Random;
  /** Who asks; 0: the leader. */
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

  /** True once in `times`. */
  once(times: number): boolean {
    return this.#random.below(times) === 0;
  }

  /** One of them. */
  one<T>(of: readonly [T, ...T[]] | readonly T[]): T {
    return of[this.#random.below(of.length)]!;
  }

  /** The value, or nothing at all. */
  perhaps<T>(value: T): T | undefined {
    return this.once(2) ? value : undefined;
  }

  /** One of those that are there; what nothing has where there is none, and now and then. */
  id<T extends number>(of: readonly T[]): T {
    return of.length === 0 || this.once(40) ? (nobody as T) : this.one(of);
  }

  /** Some of them, in order. */
  some<T>(of: readonly T[], max: number): T[] {
    return of.filter(() => !this.once(3)).slice(0, max);
  }

  /** All records whose keys begin with a word. */
  records<T>(word: string, schema: Schema<T>): readonly T[] {
    return this.#all(word, (key, value) => decode(schema, value, key));
  }

  /** All keys that begin alike. */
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

  /** Mostly one in which names can be made. */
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

  /** A name that exists and leads to what fits; any other one where there is none. */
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

  sessions(): readonly SessionId[] {
    return this.keys("session/").map((key) => firstIdOf(key) as SessionId);
  }

  /** Who asks next: mostly one that has something open, now and then the leader in the place of a client. */
  client(): SessionId {
    const holders = this.keys("lease/").map((key) => firstIdOf(key) as SessionId);
    const all = holders.length > 0 && !this.once(3) ? holders : this.sessions();
    return all.length === 0 || this.once(10) ? (0 as SessionId) : this.one(all);
  }

  workers(): readonly WorkerId[] {
    return this.records("worker/", model.worker).map(({ id }) => id);
  }

  /** At least one, if there is any. */
  holders(): WorkerId[] {
    return [...new Set([this.id(this.workers()), this.id(this.workers())])];
  }

  /** A file whose write lease the asking session has. */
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

  /** Inodes that have a key which begins with this word and ends in their id. */
  marked(word: string): readonly InodeId[] {
    return this.keys(word).map(inodeAtEnd);
  }

  /** A side effect that is queued: mostly one that was given up, or mostly one that was not. */
  writebackEntry(isFailed: boolean): WritebackOpId {
    const queued = this.records("ufsop/", model.writebackOp);
    // Those of a state of level 1 end in their order: it knows only the last one of each name.
    const [oldest] = queued;
    if (oldest !== undefined && oldest.queuedMs === undefined) return oldest.id;
    const fitting = queued.filter(({ failed }) => (failed !== undefined) === isFailed);
    return this.id((fitting.length > 0 && !this.once(8) ? fitting : queued).map(({ id }) => id));
  }

  /** A lineage that fits, if there is one. */
  lineage(fits: (lineage: model.Lineage) => boolean = () => true): {
    readonly id: LineageId;
    readonly of: model.Lineage | undefined;
  } {
    const all = this.#all("lineage/", (key, value) => {
      return { id: lineageOfKey(key), of: decode(model.lineage, value, key) };
    });
    const fitting = all.filter(({ of }) => fits(of));
    const some = fitting.length > 0 && !this.once(8) ? fitting : all;
    return some.length === 0 ? { id: nobody as LineageId, of: undefined } : this.one(some);
  }

  caller() {
    return this.once(2) ? { uid: 7, gid: 7, groups: [1000] } : { uid: 1000, gid: 1000, groups: [] };
  }
}
