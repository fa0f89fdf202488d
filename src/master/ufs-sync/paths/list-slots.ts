/** Limits the tasks that look up lists of paths, so that single lookups need not queue behind them. */
import type { MountId, WorkerId } from "../../../lib/ids.ts";

/** Together they stay below the dispatcher's limit for one worker and mount. */
const tasksPerWorker = 3;

interface Lane {
  running: number;
  readonly demand: (() => void)[];
  readonly background: (() => void)[];
}

interface SlotRequest {
  readonly mount: MountId;
  readonly worker: WorkerId | undefined;
  readonly isBackground?: boolean | undefined;
}

export class ListSlots {
  readonly #lanes = new Map<string, Lane>();

  async run(
    { mount, worker, isBackground }: SlotRequest,
    task: () => Promise<void>,
  ): Promise<void> {
    const key = `${mount} ${worker}`;
    const lane = this.#lanes.get(key) ?? { running: 0, demand: [], background: [] };
    this.#lanes.set(key, lane);
    if (lane.running < tasksPerWorker) lane.running++;
    else
      await new Promise<void>((start) =>
        (isBackground ? lane.background : lane.demand).push(start),
      );
    try {
      await task();
    } finally {
      const next = lane.demand.shift() ?? lane.background.shift();
      if (next !== undefined) next();
      else if (--lane.running === 0) this.#lanes.delete(key);
    }
  }
}
