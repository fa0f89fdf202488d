/**
 * Faults on a schedule that a seed fixes: what is done to whom and when. One follows the other, each is healed before the
 * next, so that unavailability has an end.
 */
import { type Random, seededRandom, sleep } from "../src/lib/clock.ts";

/** Does harm to somebody; undefined when there is nobody to be harmed. */
export type Strike = (random: Random) => Promise<Struck | undefined>;

export interface Struck {
  readonly victim: string;
  /** Resolves when the victim is at work again. */
  heal(): Promise<void>;
}

export type Strikes<Kind extends string = string> = Readonly<Record<Kind, Strike>>;

export interface Fault {
  readonly kind: string;
  /** Quiet time before it. */
  readonly afterMs: number;
  /** How long it stays unhealed. */
  readonly lastsMs: number;
}

/** What was done, for the report. */
export interface InflictedFault extends Fault {
  readonly victim: string;
  readonly beganNs: bigint;
  readonly endedNs: bigint;
  /** Why the victim did not get to work again; no further fault followed then. */
  readonly unhealed?: string | undefined;
}

/** For a part of a run, from 0 on, below 1000. Generators of seeds that are neighbours would begin alike. */
export function randomOf(seed: number, part: number): Random {
  return seededRandom(Math.imul(seed * 1000 + part + 1, 0x9e3779b1));
}

/**
 * The faults of a run: about one every three seconds, of each kind one before another of the same. Each lasts 0.5 s to
 * `longestMs` of its kind, 3 s unless told.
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
 * Inflicts the faults one after the other and heals each; resolves when the last is healed. Healing takes time that no schedule
 * knows: what would end after `durationMs` by that is left out.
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

/** How many there were, and of which kinds. */
export function wordsOf(faults: readonly InflictedFault[]): string {
  const kinds = [...new Set(faults.map(({ kind }) => kind))];
  return `${faults.length} faults (${kinds.join(", ") || "none"})`;
}
