/**
 * Compares an object store's clock with this host's, by the `Date` of its responses. A store
 * refuses requests and tokens once the two are too far apart.
 */
import { clockOffsetText } from "../../lib/units.ts";

type Headers = Readonly<Partial<Record<"date" | "age", string | undefined>>>;

const toleranceMs = 2000;
/** No store refuses a request or a token for a smaller offset. */
const refusedOffsetMs = 5 * 60_000;

export class StoreClock {
  /** How far the store was ahead (positive) or behind at its last response. Undefined if on time. */
  offsetMs: number | undefined;

  /** Call before sending a request, and call the result with the headers of its response. */
  measure(): (headers: Headers) => void {
    const sentMs = Date.now();
    return ({ date, age }) => {
      const dateMs = Date.parse(date ?? "");
      // A cache repeats the date of the original response.
      if (Number.isNaN(dateMs) || age !== undefined) return;
      // Count only what neither a slow request nor the header's whole seconds can explain.
      const offsetMs = Math.max(0, dateMs - Date.now()) + Math.min(0, dateMs + 1000 - sentMs);
      this.offsetMs = Math.abs(offsetMs) < toleranceMs ? undefined : offsetMs;
    };
  }
}

/** Returns a suffix for the message of a denial that a wrong clock can explain, or else "". */
export function clockHint(status: number | undefined, date: string | undefined): string {
  const offsetMs = Date.parse(date ?? "") - Date.now();
  if ((status !== 401 && status !== 403) || !(Math.abs(offsetMs) >= refusedOffsetMs)) return "";
  return `; the store's clock is ${clockOffsetText(offsetMs)} this host's, so synchronize both with NTP`;
}
