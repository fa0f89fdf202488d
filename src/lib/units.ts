/**
 * The one syntax of sizes and durations: in command-line options, the configuration, environment
 * variables, mount options and pipeline files. Pure.
 */

/** A kind of value that is written as a number and a unit. */
export interface Quantity {
  /** The accepted forms, for error messages: "expected …". */
  readonly expected: string;
  readonly pattern: RegExp;
  /** Returns the value as a whole number of the smallest unit, or undefined if it is invalid. */
  parse(text: string): number | undefined;
}

type Table = Readonly<Record<string, number>>;

/** `words` are the values that are written without a unit. */
function quantity(expected: string, units: Table, words: Table = {}): Quantity {
  const forms = [
    `([0-9]+(?:\\.[0-9]+)?) ?(${Object.keys(units).join("|")})`,
    ...Object.keys(words),
  ];
  const pattern = new RegExp(`^(?:${forms.join("|")})$`);
  const parse = (text: string) => {
    const [whole, figure, unit] = pattern.exec(text.trim()) ?? [];
    if (whole === undefined) return undefined;
    const value = words[whole] ?? Math.round(Number(figure) * units[unit!]!);
    return Number.isSafeInteger(value) ? value : undefined;
  };
  return { expected, pattern, parse };
}

const decimalBytes = { "": 1, B: 1, kB: 1e3, MB: 1e6, GB: 1e9, TB: 1e12, PB: 1e15 };
const binaryBytes = { KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40, PiB: 2 ** 50 };
const timeUnits = { ms: 1, s: 1000, min: 60_000, h: 3_600_000, d: 86_400_000, w: 604_800_000 };

/** As Kubernetes writes them. `10G` is not accepted, because programs disagree on its meaning. */
const shortBinaryBytes = Object.fromEntries(
  Object.entries(binaryBytes).map(([unit, bytes]) => [unit.slice(0, -1), bytes]),
);

/** Bytes: `10GiB`, `10Gi`, `500 MB` or `4096`. */
export const size = quantity("a size such as 4096, 500MB or 10GiB", {
  ...decimalBytes,
  ...binaryBytes,
  ...shortBinaryBytes,
});

/** A number of things: `1M`, `250k` or `7`. */
export const count = quantity("a number such as 7, 250k or 1M", { "": 1, k: 1e3, M: 1e6, G: 1e9 });

/** Milliseconds: `500ms`, `90s`, `10min`, `12h` or `7d`. Only 0 needs no unit. */
export const duration = quantity("a duration such as 90s, 10min, 12h or 7d", timeUnits, { 0: 0 });

/** A sync interval in milliseconds: a duration, `always` (0) or `never` (-1). */
export const interval = quantity("always, never, or a duration such as 60s or 5min", timeUnits, {
  0: 0,
  always: 0,
  never: -1,
});

/** Parses the UFS option `syncIntervalMs`. As its name says, a plain number is in milliseconds. */
export function parseIntervalMs(text: string): number | undefined {
  return /^(-1|\d{1,12})$/.test(text) ? Number(text) : interval.parse(text);
}

/** Weeks are accepted, but not shown: people think of a retention time as 7 or 28 days. */
const shownUnits = Object.entries(timeUnits).filter(([unit]) => unit !== "w");

/** Formats a setting exactly, so that `duration` parses the result: `90 min`, `7 d`. */
export function spanText(durationMs: number): string {
  if (durationMs === 0) return "0 s";
  const [unit, scale] = shownUnits.findLast(([, each]) => durationMs % each === 0)!;
  return `${durationMs / scale} ${unit}`;
}

/**
 * Formats a duration for people, rounded to at most two units: `1.2 ms`, `14 ms`, `2.31 s`, `90 s`,
 * `3 min 5 s`, `2 h 30 min`, `7 days`. A negative one counts as 0.
 */
export function durationText(durationMs: number): string {
  if (durationMs <= 0) return "0 s";
  if (durationMs < 10) return `${Number(durationMs.toFixed(1))} ms`;
  if (durationMs < 999.5) return `${Math.round(durationMs)} ms`;
  if (durationMs < 119_500) return `${Number((durationMs / 1000).toPrecision(3))} s`;
  const { s, min, h, d } = timeUnits;
  // Rounding comes first, because it may reach the next larger unit.
  const step = durationMs < h ? s : durationMs < d ? min : h;
  let left = Math.round(durationMs / step) * step;
  const parts = Object.entries({ d, h, min, s }).flatMap(([unit, scale]) => {
    const amount = Math.floor(left / scale);
    left -= amount * scale;
    const name = unit !== "d" ? unit : amount === 1 ? "day" : "days";
    return amount === 0 ? [] : `${amount} ${name}`;
  });
  return parts.join(" ");
}

/** Like `durationText`, for how long a condition has lasted, where fractions of a second are noise. */
export function ageText(ageMs: number): string {
  return durationText(Math.round(ageMs / 1000) * 1000);
}

/** Compares one clock with another, as in "2 min ahead of". A negative offset is "behind". */
export function clockOffsetText(offsetMs: number): string {
  const sizeMs = Math.abs(offsetMs);
  const stepMs = sizeMs < 100_000 ? 1000 : 60_000;
  return `${durationText(Math.round(sizeMs / stepMs) * stepMs)} ${offsetMs > 0 ? "ahead of" : "behind"}`;
}
