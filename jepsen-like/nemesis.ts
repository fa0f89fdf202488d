/** Injects faults on a seeded schedule. Each is healed before the next, which bounds outages. */
import { type Random, seededRandom, sleep } from "../src/lib/clock.ts";

/** Injects a fault. Returns undefined if there is no suitable target. */
export type Strike = (random: Random) => Promise<Struck | undefined>;

export interface Struck {
  readonly victim: string;
  /** Resolves when the target has recovered. */
  heal(): Promise<void>;
}

export type Strikes<Kind extends string = string> = Readonly<Record<Kind, Strike>>;

export interface Fault {
  readonly kind: string;
  /** Quiet time before the fault. */
  readonly afterMs: number;
  /** Time until the fault is healed. */
  readonly lastsMs: number;
}

/** An injected fault, as recorded for the report. */
export interface InflictedFault extends Fault {
  readonly victim: string;
  readonly beganNs: bigint;
  readonly endedNs: bigint;
  /** Why the target failed to recover. No further faults follow in that case. */
  readonly unhealed?: string | undefined;
}

/**
 * Returns the generator for `part` (0 to 999) of a run. Seeds are mixed, because adjacent ones
 * would start with similar output.
 */
export function randomOf(seed: number, part: number): Random {
  return seededRandom(Math.imul(seed * 1000 + part + 1, 0x9e3779b1));
}

/**
 * Schedules about one fault every three seconds, using every kind before repeating any. Each lasts
 * from 0.5 s to its kind's `longestMs` (default 3 s).
 */
export function schedule(
  random: Random,
  kinds: readonly string[],
  options: { durationMs: number; longestMs?: Readonly<Record<string, number>> },
): readonly Fault[] {
  const faults: Fault[] = [];
  let elapsedMs = 0;
  let left: string[] = [];
  while (kinds.length > 0) {
    if (left.length === 0) left = [...kinds];
    const kind = left.splice(random.below(left.length), 1)[0]!;
    const longestMs = Math.min(options.longestMs?.[kind] ?? 3000, options.durationMs / 2);
    const fault: Fault = {
      kind,
      afterMs: Math.min(800 + random.below(2000), options.durationMs / 3),
      lastsMs: 500 + random.below(longestMs - 500),
    };
    elapsedMs += fault.afterMs + fault.lastsMs;
    if (elapsedMs > options.durationMs) break;
    faults.push(fault);
  }
  return faults;
}

/**
 * Injects and heals the faults in order. Healing time is unpredictable, so faults that would end
 * after `durationMs` are skipped.
 */
export async function inflict(
  faults: readonly Fault[],
  strikes: Strikes,
  { random, durationMs }: { readonly random: Random; readonly durationMs: number },
): Promise<InflictedFault[]> {
  const inflicted: InflictedFault[] = [];
  const untilMs = performance.now() + durationMs;
  for (const fault of faults) {
    if (performance.now() + fault.afterMs + fault.lastsMs > untilMs) break;
    await sleep(fault.afterMs);
    const beganNs = process.hrtime.bigint();
    const struck = await strikes[fault.kind]!(random);
    if (struck === undefined) continue;
    await sleep(fault.lastsMs);
    const unhealed = await struck.heal().then(
      () => undefined,
      (error: unknown) => (error as Error).message,
    );
    const endedNs = process.hrtime.bigint();
    inflicted.push({ ...fault, victim: struck.victim, beganNs, endedNs, unhealed });
    if (unhealed !== undefined) break;
  }
  return inflicted;
}

/** Summarizes the number and kinds of faults. */
export function wordsOf(faults: readonly InflictedFault[]): string {
  const kinds = [...new Set(faults.map(({ kind }) => kind))];
  return `${faults.length} faults (${kinds.join(", ") || "none"})`;
}
