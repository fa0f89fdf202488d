/** Estimates the rate and remaining time of a long command, and formats them. */
import { bytesText, countText, joinParts } from "../output.ts";

export interface Amounts {
  readonly done?: number | undefined;
  readonly total?: number | undefined;
  /** The remaining time, if the caller knows it better than the recent rate predicts. */
  readonly leftMs?: number | undefined;
  readonly detail?: string | undefined;
}

/** One progress report, as --json prints it. Unknown values are absent. */
export interface Report extends Amounts {
  readonly label: string;
  /** `bytes`, or another plural noun. */
  readonly unit?: string | undefined;
  readonly perSecond?: number | undefined;
  readonly elapsedMs: number;
}

const windowMs = 20_000;

/** A moving average of the rate. */
export class Estimator {
  readonly #samples: { readonly atMs: number; readonly done: number }[] = [];

  /** Records a sample. A total that `done` exceeds was a wrong estimate, and is dropped. */
  sample(atMs: number, amounts: Amounts): Amounts & Pick<Report, "perSecond"> {
    const { done } = amounts;
    if (done === undefined) return amounts;
    const samples = this.#samples;
    if (samples.at(-1)?.done !== done) samples.push({ atMs, done });
    // Keep the last step even if it is old, so that work with rare steps still has a rate.
    while (samples.length > 2 && samples[1]!.atMs <= atMs - windowMs) samples.shift();
    const first = samples[0]!;
    const total = (amounts.total ?? 0) >= Math.max(done, 1) ? amounts.total : undefined;
    if (done <= first.done || atMs <= first.atMs) return { ...amounts, total };
    const perMs = (done - first.done) / (atMs - first.atMs);
    const leftMs = amounts.leftMs ?? (total && Math.round((total - done) / perMs));
    return { ...amounts, total, perSecond: perMs * 1000, leftMs };
  }
}

/** Formats a report: `Uploading: 1.00 GB of 4.00 GB (25%), 100 MB/s, ETA 0:30`. */
export function reportText(report: Report): string {
  const { label, unit, done, total, perSecond, leftMs, elapsedMs, detail } = report;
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
