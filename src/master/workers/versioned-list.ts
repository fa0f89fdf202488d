/**
 * Versions this master's list of workers, so that clients and workers fetch only its changes.
 *
 * Invariant: a row has no field that changes all the time. Usage is left out, silence is rounded,
 * and dirty bytes are versioned apart from the row.
 */
import { randomInt } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import type { Clock } from "../../lib/clock.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { ListVersion, WorkerChanges } from "../../rpc/protocol/master/storage.ts";
import { neverHeardMs, type WorkerInfo } from "../../rpc/protocol/types/workers.ts";
import { silentAfterMs } from "../../rpc/protocol/worker-silence.ts";

/** How long the rows are reused, unless a worker's record or silence has changed. */
const reuseMs = 200;

interface Source {
  /** Returns the workers' replicated records. An unchanged record should be the same object. */
  readonly records: () => readonly { readonly id: WorkerId }[];
  readonly silentMs: (worker: WorkerId) => number;
  readonly describe: () => readonly WorkerInfo[];
  readonly clock: Clock;
}

interface Listed {
  readonly row: WorkerInfo;
  readonly rowVersion: number;
  readonly dirtyBytes: number;
  readonly dirtyVersion: number;
}

export class VersionedList {
  readonly #source: Source;
  #listed = new Map<WorkerId, Listed>();
  /** Changes when a worker leaves the list, which is rare enough to send the whole list again. */
  #epoch = newEpoch();
  #version = 0;
  #builtFrom: readonly unknown[] = [];
  #builtAtMs = Number.NEGATIVE_INFINITY;

  constructor(source: Source) {
    this.#source = source;
  }

  changesSince(known: ListVersion | undefined): WorkerChanges {
    this.#update();
    const since = known?.epoch === this.#epoch ? known.version : 0;
    const listed = since === this.#version ? [] : [...this.#listed.values()];
    return {
      at: { epoch: this.#epoch, version: this.#version },
      rows: listed.filter(({ rowVersion }) => rowVersion > since).map(({ row }) => row),
      dirtyBytes: listed
        .filter(({ dirtyVersion }) => dirtyVersion > since)
        .map(({ row, dirtyBytes }) => [row.id, dirtyBytes]),
    };
  }

  #update(): void {
    const { records, silentMs, describe, clock } = this.#source;
    const inputs = records().flatMap((record) => [record, rounded(silentMs(record.id))]);
    const isSame =
      inputs.length === this.#builtFrom.length &&
      inputs.every((input, i) => input === this.#builtFrom[i]);
    if (isSame && clock.monotonicMs() - this.#builtAtMs < reuseMs) return;
    this.#builtFrom = inputs;
    this.#builtAtMs = clock.monotonicMs();
    const before = this.#listed;
    const next = this.#version + 1;
    this.#listed = new Map();
    for (const worker of describe()) {
      const { id, dirtyBytes = 0 } = worker;
      const [row, old] = [stableRow(worker), before.get(id)];
      const rowVersion = old && isDeepStrictEqual(old.row, row) ? old.rowVersion : next;
      const dirtyVersion = old?.dirtyBytes === dirtyBytes ? old.dirtyVersion : next;
      this.#listed.set(id, { row, rowVersion, dirtyBytes, dirtyVersion });
      if (rowVersion === next || dirtyVersion === next) this.#version = next;
    }
    if ([...before.keys()].some((id) => !this.#listed.has(id))) this.#epoch = newEpoch();
  }
}

function stableRow(worker: WorkerInfo): WorkerInfo {
  return {
    ...worker,
    tiers: worker.tiers.map(({ medium, quotaBytes }) => ({ medium, quotaBytes, usedBytes: 0 })),
    silentMs: rounded(worker.silentMs),
    disks: undefined,
    misplaced: undefined,
    dirtyBytes: undefined,
  };
}

function rounded(silentMs: number): number {
  if (silentMs === neverHeardMs) return silentMs;
  return silentMs > silentAfterMs ? silentAfterMs + 1 : 0;
}

function newEpoch(): number {
  return randomInt(2 ** 47);
}
