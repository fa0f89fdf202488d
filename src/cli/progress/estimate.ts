/** Estimates the rate and remaining time of a long command, and formats them. */
import { bytesText } from "../../lib/bytes-text.ts";
import { countText, joinParts } from "../format/output.ts";

export interface Amounts {
  readonly done?: number | undefined;
  readonly total?: number | undefined;
  /** The caller's own estimate of the remaining time. Overrides the one computed from the rate. */
  readonly leftMs?: number | undefined;
  readonly detail?: string | undefined;
  /** Why the work does not go faster. */
  readonly waitsFor?: string | undefined;
}

/** One progress report, as --json prints it. Unknown values are absent. */
export interface Report extends Amounts {
  readonly label: string;
  /** The unit of `done` and `total`: "bytes", or another plural noun such as "inodes". */
  readonly unit?: string | undefined;
  readonly perSecond?: number | undefined;
  readonly elapsedMs: number;
}

const windowMs = 20_000;
/** Work has stalled if it stands still for twice its longest recent pause, within these limits. */
const stallMs = { min: 5000, max: 60_000 };

/** Estimates the rate of progress and the remaining time, using a moving average. */
export class Estimator {
  readonly #samples: { readonly atMs: number; readonly done: number }[] = [];
  readonly #followsPlan: boolean;

  /** With `followsPlan`, the caller's `leftMs` stays valid while `done` stands still. */
  constructor({ followsPlan = false }: { readonly followsPlan?: boolean } = {}) {
    this.#followsPlan = followsPlan;
  }

  /**
   * Records the progress so far and returns it with the estimated rate and remaining time. Omits
   * `total` if `done` has already exceeded it, and both estimates while the work is stalled.
   */
  sample(atMs: number, amounts: Amounts): Amounts & Pick<Report, "perSecond"> {
    const { done } = amounts;
    if (done === undefined) return amounts;
    const samples = this.#samples;
    if (samples.at(-1)?.done !== done) samples.push({ atMs, done });
    // Drop old samples but keep at least two, so that a rate can be computed even if progress is
    // rare.
    while (samples.length > 2 && samples[1]!.atMs <= atMs - windowMs) samples.shift();
    const first = samples[0]!;
    const total = (amounts.total ?? 0) >= Math.max(done, 1) ? amounts.total : undefined;
    if (this.#isStalled(atMs))
      return { ...amounts, total, leftMs: this.#followsPlan ? amounts.leftMs : undefined };
    if (done <= first.done || atMs <= first.atMs) return { ...amounts, total };
    const perMs = (done - first.done) / (atMs - first.atMs);
    const leftMs = amounts.leftMs ?? (total && Math.round((total - done) / perMs));
    return { ...amounts, total, perSecond: perMs * 1000, leftMs };
  }

  #isStalled(atMs: number): boolean {
    const times = this.#samples.map((each) => each.atMs);
    const longestPauseMs = Math.max(0, ...times.slice(1).map((each, i) => each - times[i]!));
    return atMs - times.at(-1)! > Math.min(Math.max(2 * longestPauseMs, stallMs.min), stallMs.max);
  }
}

/** Formats a report: `Uploading: 1.00 GB of 4.00 GB (25%), 100 MB/s, ETA 0:30`. */
export function reportText(report: Report): string {
  const { label, unit, done, total, perSecond, leftMs, elapsedMs, detail, waitsFor } = report;
  const figure = unit === "bytes" ? bytesText : numberText;
  const noun = unit === "bytes" || unit === undefined ? "" : ` ${unit}`;
  const whole =
    total === undefined
      ? noun
      : ` of ${figure(total)}${noun} (${Math.floor((100 * (done ?? 0)) / total)}%)`;
  return `${label}: ${joinParts([
    done !== undefined && figure(done) + whole,
    perSecond !== undefined && `${figure(perSecond)}${noun}/s`,
    leftMs ? `ETA ${clockText(leftMs + 999)}` : `${clockText(elapsedMs)} elapsed`,
    detail,
    waitsFor,
  ])}`;
}

function numberText(value: number): string {
  return value < 10 ? String(Number(value.toPrecision(2))) : countText(Math.round(value));
}

function clockText(durationMs: number): string {
  const hours = Math.floor(durationMs / 3_600_000);
  const rest = new Date(durationMs % 3_600_000).toISOString().slice(14, 19);
  return hours > 0 ? `${hours}:${rest}` : rest.replace(/^0/, "");
}
