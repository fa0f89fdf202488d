/** When a worker counts as silent. It then gets no new work, but nothing of it is given up. */
import type { WorkerInfo } from "./types/workers.ts";

/** A worker is silent once its latest heartbeat is older than this. */
export const silentAfterMs = 3000;

export function isSilent({ state, silentMs }: WorkerInfo): boolean {
  return state === "live" && silentMs > silentAfterMs;
}
