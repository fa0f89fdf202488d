/** Asks workers what a store has in a directory: a page of names, or one name alone. */
import { type Clock, sleep, timeoutSignal } from "../../lib/clock.ts";
import { knownCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import type { UfsEntry } from "../../rpc/protocol/leader-commands.ts";
import type { TaskResult } from "../../rpc/protocol/tasks.ts";
import type { Mount, WritebackOp } from "../state/core/model.ts";
import { inodeOf, mountOf, mountTargetOf, ufsPathOf, workersOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

/** Names per page. */
export const pageLength = 1000;
/** How long a worker may take for one page: of a slow disk with millions of names. It notices itself when a store is silent. */
const pageLimitMs = 600_000;
const movePauseMs = 20;
/** How long a listing waits for a move: that may take hours, or stand behind an operation that was given up. */
const moveLimitMs = 600_000;

/** What a worker said of a directory of a store, and since when of the state that counts. */
export interface Listing {
  readonly entries: readonly UfsEntry[];
  /** All names up to this one are told of, but for escaped ones; undefined: all names are. */
  readonly upTo: string | undefined;
  readonly listedAtIndex: number;
  /** The store has no such directory: it is as if it were empty. */
  readonly isGone: boolean;
  /** The directory was neither on its way nor somewhere else when the store was asked and when it had answered. */
  readonly isSteady: boolean;
}

export interface UfsListerOptions {
  readonly reader: StateReader;
  readonly appliedIndex: () => number;
  readonly dispatcher: TaskDispatcher;
  readonly clock: Clock;
  /**
   * A move or removal that the store still has to see of the directory at the path, or of one above it. Those below are not
   * waited for: their names have tombstones and arrivals.
   */
  readonly moveOf: (mount: MountId, path: string) => WritebackOp | undefined;
}

/** A directory of a store. */
interface Place {
  readonly mount: Mount;
  readonly path: string;
}

export class UfsLister {
  readonly #options: UfsListerOptions;

  constructor(options: UfsListerOptions) {
    this.#options = options;
  }

  /**
   * The names after `after`, or what there is of `only`. Undefined: the directory is in the namespace no more.
   * @throws WeirError what the store answered; `Unavailable` when no worker is there to ask, or the directory does not come to
   * its place in the store; the reason of `signal`
   */
  async list(
    directory: InodeId,
    wanted: { readonly after?: string | undefined; readonly only?: string | undefined },
    signal: AbortSignal,
  ): Promise<Listing | undefined> {
    const { appliedIndex, dispatcher, clock, moveOf } = this.#options;
    let place = this.#placeOf(directory);
    if (place !== undefined) this.#checkWorkers();
    const untilMs = clock.monotonicMs() + moveLimitMs;
    while (place !== undefined) {
      const move = moveOf(place.mount.id, place.path);
      if (move === undefined) break;
      if (move.failed !== undefined || clock.monotonicMs() >= untilMs) throw notMoved(place, move);
      await sleep(movePauseMs, signal);
      place = this.#placeOf(directory);
    }
    if (place === undefined) return undefined;
    const { mount, path } = place;
    const listedAtIndex = appliedIndex();
    const result = await dispatcher.run(
      {
        kind: "listDirectory",
        mount: mountTargetOf(mount),
        path,
        after: wanted.after,
        limit: pageLength,
        only: wanted.only,
      },
      // Also ahead of the asker: who comes to wait for this must not wait for a free slot as well.
      { urgent: true },
      AbortSignal.any([signal, timeoutSignal(pageLimitMs)]),
    );
    const isThere = this.#placeOf(directory)?.path === path;
    const isSteady = isThere && moveOf(mount.id, path) === undefined;
    if (result.kind === "listed") {
      const { entries, last } = result;
      const upTo = last ? undefined : (result.after ?? entries.at(-1)?.name);
      return { entries, upTo, listedAtIndex, isGone: false, isSteady };
    }
    if (path !== "" && isMissing(result)) {
      await this.#checkRoot(mount, signal);
      return { entries: [], upTo: undefined, listedAtIndex, isGone: true, isSteady };
    }
    if (path === "" && isMissing(result)) throw noRoot(mount, result);
    throw failureOf(result, `Cannot list "${mount.uri}/${path}"`);
  }

  /** Where the namespace has the directory now. */
  #placeOf(directory: InodeId): Place | undefined {
    const { reader } = this.#options;
    const found = inodeOf(reader, directory);
    if (found?.kind !== "directory") return undefined;
    const mount = mountOf(reader, found.mountId);
    const path = ufsPathOf(reader, found);
    return mount === undefined || path === undefined ? undefined : { mount, path };
  }

  /** A root that is missing is a store that is not there, and no empty one. */
  async #checkRoot(mount: Mount, signal: AbortSignal): Promise<void> {
    const task = { kind: "listDirectory" as const, mount: mountTargetOf(mount), path: "" };
    const limit = AbortSignal.any([signal, timeoutSignal(pageLimitMs)]);
    const result = await this.#options.dispatcher.run(
      { ...task, after: undefined, limit: 0 },
      { urgent: true },
      limit,
    );
    if (result.kind !== "listed") throw noRoot(mount, result);
  }

  #checkWorkers(): void {
    if (workersOf(this.#options.reader).some((worker) => worker.state === "live")) return;
    throw new WeirError(
      "Unavailable",
      "Cannot list a directory of a store: no worker is registered: start one with: weir worker",
    );
  }
}

/** A root that is missing is no name that is missing: the store is not there. */
function noRoot(mount: Mount, result: TaskResult): WeirError {
  const { message } = failureOf(result, `Cannot list "${mount.uri}"`);
  return new WeirError("Unavailable", message);
}

/** Never with the code of the move: its `NotFound` would be taken for the answer to the listing. */
function notMoved({ mount, path }: Place, { id, failed }: WritebackOp): WeirError {
  const is = failed === undefined ? "is not in the store yet" : `was given up: ${failed.error}`;
  return new WeirError(
    "Unavailable",
    `Cannot list "${mount.uri}/${path}": it waits for change ${String(id)} (writeback ls), which ${is}`,
  );
}

function isMissing(result: TaskResult): boolean {
  return result.kind === "failed" && ["NotFound", "NotDirectory"].includes(result.code);
}

/** The error of a task that did not do what was asked. */
export function failureOf(result: TaskResult, operation: string): WeirError {
  if (result.kind !== "failed") {
    return new WeirError("Internal", `${operation}: the worker answered "${result.kind}"`);
  }
  return new WeirError(knownCode(result.code), `${operation}: ${result.message}`);
}
