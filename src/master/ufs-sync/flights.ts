/**
 * Tracks all observations of a UFS that are in flight, so that callers can share or await them.
 *
 * Invariant: a flight is removed before anybody who waits for it resumes. A caller that is not
 * satisfied with the result and asks again therefore starts a new flight, and does not spin on the old.
 */
import { assert } from "../../lib/assert.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";
import type { Link } from "../state/core/model.ts";
import type { NameRanges } from "./freshness.ts";

export interface Flight<T = unknown> {
  readonly ended: Promise<T>;
}

/** How a sync ended: complete, stopped early, or because the directory does not exist. */
export type SyncEnd = "whole" | "partial" | "gone";

/** Entry counts from a directory sync. */
export interface SyncCounts {
  /** Entries listed by the UFS. */
  names: number;
  added: number;
  changed: number;
  removed: number;
  /** Entries missing from the UFS that were retained because removing them would lose data. */
  kept: number;
}

export function noCounts(): SyncCounts {
  return { names: 0, added: 0, changed: 0, removed: 0, kept: 0 };
}

export interface ListingFlight extends Flight<SyncEnd> {
  /** In cluster time. */
  readonly startedAtMs: number;
  readonly counts: SyncCounts;
  /** True if a caller needs the complete listing. */
  isWhole: boolean;
  /** All entries up to this name are loaded. */
  upTo: string | undefined;
  /** Callbacks to run when a page is loaded and another one follows. */
  readonly waiting: (() => void)[];
}

/** The flights by kind. Their keys are inode ids, except where noted. */
interface Kinds {
  tree: Flight<void>;
  /** The first listing of a whole tree, from its request until it is applied. */
  treeLoad: Flight;
  listing: ListingFlight;
  /** One page of a listing, from its request until it is applied. */
  page: Flight;
  /** The division of a directory into ranges. */
  ranges: Flight<NameRanges>;
  /** By `nameKey`. */
  name: Flight;
  /** The lookups in the root of a bucket that also read its marker. */
  rootRights: Flight;
  /** The lookups of a list of paths, by the `nameKey` of each first unknown name. */
  list: Flight;
  /** The same flights, by each whole Weir path. */
  path: Flight;
  attributes: Flight<void>;
  /** By the state of the inode. */
  properties: Flight<ClientProperties>;
}

type Key = InodeId | string;

export function nameKey({ parent, name }: Link): string {
  return `${parent}/${name}`;
}

export class Flights {
  readonly #running = new Map<string, Flight[]>();

  /** Returns the latest flight for a key. */
  get<K extends keyof Kinds>(kind: K, key: Key): Kinds[K] | undefined {
    return this.#running.get(`${kind} ${key}`)?.at(-1) as Kinds[K] | undefined;
  }

  /** Registers a flight beside any others for its key. Its failure need not be handled. */
  add<K extends keyof Kinds, F extends Kinds[K]>(kind: K, key: Key, flight: F): F {
    const id = `${kind} ${key}`;
    const all = this.#running.get(id) ?? [];
    assert(kind !== "listing" || all.length === 0, "a directory has two listings in flight");
    all.push(flight);
    this.#running.set(id, all);
    const remove = () => {
      all.splice(all.indexOf(flight), 1);
      if (all.length === 0) this.#running.delete(id);
    };
    flight.ended.then(remove, remove);
    return flight;
  }

  /** Returns the flight for a key, and starts one if there is none. */
  share<K extends keyof Kinds>(kind: K, key: Key, start: () => Kinds[K]): Kinds[K] {
    return this.get(kind, key) ?? this.add(kind, key, start());
  }

  /** Returns the end of each flight for a key. These promises never reject. */
  ends(kind: keyof Kinds, key: Key): Promise<unknown>[] {
    const all = this.#running.get(`${kind} ${key}`) ?? [];
    return all.map(({ ended }) => ended.catch(() => undefined));
  }
}
