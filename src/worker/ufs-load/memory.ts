/** Divides a worker's memory for reads among the holders of data that is not in the tiers. */
import { memoryFor } from "../../lib/memory/limit.ts";

const shares = {
  /** At the smallest default limit, one UFS can have 64 requests of 1 MiB in flight. */
  fetches: 10 / 16,
  hints: 4 / 16,
  /** The starts of files that lookups have fetched. */
  earlyReads: 1 / 16,
  /** A relay's hot stripes. */
  retained: 1 / 16,
} as const;

export function readMemory(holder: keyof typeof shares): number {
  return Math.floor(memoryFor("reads") * shares[holder]);
}
