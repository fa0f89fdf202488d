/** A copy of the masters' list of workers, which is kept current by fetching its changes. */
import type { WorkerId } from "../lib/ids.ts";
import type { CallOptions, MasterConnection } from "./leader-discovery/master-connection.ts";
import { Placement } from "./placement.ts";
import { masterApi } from "./protocol/master-api.ts";
import type { ListVersion } from "./protocol/master/storage.ts";
import type { WorkerInfo } from "./protocol/types/workers.ts";

export class WorkerList {
  readonly #masters: Pick<MasterConnection, "call">;
  readonly #known = new Map<WorkerId, WorkerInfo>();
  #at: ListVersion | undefined;
  #generation = 0;
  #placement: Placement | undefined;
  #fetching: Promise<void> | undefined;

  constructor(masters: Pick<MasterConnection, "call">) {
    this.#masters = masters;
  }

  /** The workers that are not gone, as `masterApi.workerChanges` describes them. */
  get known(): ReadonlyMap<WorkerId, WorkerInfo> {
    return this.#known;
  }

  /** Grows when anything but `dirtyBytes` may have changed, so derived data can be reused. */
  get generation(): number {
    return this.#generation;
  }

  /** A new object whenever `generation` has grown. */
  get placement(): Placement {
    return (this.#placement ??= new Placement([...this.#known.values()]));
  }

  /** Fetches the changes, or joins the fetch in flight. */
  refresh(limits: Omit<CallOptions, "idempotent">): Promise<void> {
    return (this.#fetching ??= this.#fetch(limits).finally(() => {
      this.#fetching = undefined;
    }));
  }

  async #fetch(limits: Omit<CallOptions, "idempotent">): Promise<void> {
    const { at, rows, dirtyBytes } = await this.#masters.call(
      masterApi.workerChanges,
      { since: this.#at },
      { ...limits, idempotent: true },
    );
    const known = this.#known;
    const isWhole = at.epoch !== this.#at?.epoch;
    if (isWhole) known.clear();
    if (isWhole || rows.length > 0) {
      this.#generation++;
      this.#placement = undefined;
    }
    for (const row of rows)
      known.set(row.id, { ...row, dirtyBytes: known.get(row.id)?.dirtyBytes });
    for (const [id, bytes] of dirtyBytes) known.set(id, { ...known.get(id)!, dirtyBytes: bytes });
    this.#at = at;
  }
}
