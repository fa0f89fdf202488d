/**
 * Fault settings for one seed. Each seed draws which kinds of fault occur and how often, because
 * runs with few kinds find different bugs than runs with all (swarm testing, Groce et al. 2012).
 */
import type { Random } from "../../src/lib/clock.ts";

/** The kinds of fault that are injected periodically. */
export const harms = [
  "kill",
  "powerLoss",
  "powerLossOfAll",
  "partition",
  "partialPartition",
  "oneWay",
  "clog",
  "pause",
  "clockJump",
  "slowDisk",
  "stalledDisk",
  "fullDisk",
  "ioError",
  "bitFlip",
  "misdirectedWrite",
  "transfer",
  "falseEnd",
  "addMember",
  "removeMember",
  "replaceMember",
] as const;
export type Harm = (typeof harms)[number];

/** Groups of faults that find the most bugs when they are frequent. */
const families: readonly (readonly Harm[])[] = [
  ["addMember", "removeMember", "replaceMember", "kill"],
  ["partition", "partialPartition", "oneWay", "clog"],
  ["bitFlip", "misdirectedWrite", "powerLoss", "replaceMember"],
  ["pause", "clockJump", "slowDisk", "stalledDisk"],
];

export interface Faults {
  /** Percent of messages. */
  lossPercent: number;
  duplicatePercent: number;
  /** Messages of one link may overtake each other. */
  reorders: boolean;
  /** Maximum delay of most messages. One in fifty uses the longer limit. */
  delayMs: number;
  longDelayMs: number;
  syncMs: number;
  /** One in N syncs takes fifty times as long; one in N is interrupted by a power loss. */
  stallOneIn: number;
  crashInSyncOneIn: number;
  /** Maximum time between client operations. Less load means more faults per step. */
  useEveryMs: number;
  /** Range of the speed of the nodes' clocks, in percent: no two run alike. */
  clockPercent: readonly [from: number, to: number];
  /** Mean time between faults. */
  harmEveryMs: number;
  harms: readonly Harm[];
  /** Bytes of a journal's segment: short ones are rolled and removed often. */
  segmentBytes: number;
  retainedEntries: number;
  /** One in N snapshot chunks aborts its transfer or is corrupted. */
  breakOneIn: number;
  damageOneIn: number;
  /** Messages go through their encoded form. */
  encodes: boolean;
  /** Percentage of the other nodes that are notified of a process exit. */
  toldOfEndPercent: number;
  /** Limit on the adaptive part of the election timeout. */
  maxGraceTicks: number;
}

export function drawFaults(random: Random): Faults {
  const oneIn = (count: number) => random.below(count) === 0;
  // A kind may be drawn more than once, which makes it frequent for some seeds.
  const drawn = harms.filter(() => random.below(5) < 2);
  if (oneIn(4) && drawn.length > 0) {
    const often = drawn[random.below(drawn.length)]!;
    drawn.push(often, often, often);
  }
  return {
    lossPercent: oneIn(3) ? 0 : random.below(oneIn(3) ? 40 : 10),
    duplicatePercent: oneIn(2) ? 0 : random.below(20),
    reorders: !oneIn(3),
    delayMs: 1 + random.below(oneIn(3) ? 60 : 10),
    longDelayMs: 1 + random.below(500),
    syncMs: 1 + random.below(oneIn(4) ? 60 : 8),
    stallOneIn: oneIn(2) ? 200 : 8 + random.below(40),
    crashInSyncOneIn: oneIn(2) ? Number.POSITIVE_INFINITY : 20 + random.below(100),
    useEveryMs: 10 + random.below(oneIn(2) ? 30 : 300),
    clockPercent: oneIn(2) ? [95, 106] : [50, 201],
    harmEveryMs: 100 + random.below(oneIn(2) ? 400 : 1500),
    harms: drawn,
    segmentBytes: oneIn(4) ? 65_536 : 4096 + 512 * random.below(24),
    retainedEntries: 1 + random.below(oneIn(2) ? 10 : 150),
    breakOneIn: Number.POSITIVE_INFINITY,
    damageOneIn: Number.POSITIVE_INFINITY,
    encodes: oneIn(3),
    toldOfEndPercent: oneIn(2) ? 0 : random.below(101),
    maxGraceTicks: 0,
  };
}

/** Returns the settings with one family of faults made frequent. */
export function emphasized(faults: Faults, random: Random): Faults {
  const family = families[random.below(families.length)]!;
  return {
    ...faults,
    harms: [...faults.harms, ...family, ...family],
    harmEveryMs: 60 + random.below(200),
  };
}

/** Draws fault rates for chunked snapshot transfers. */
export function drawSnapshotFaults(random: Random): Pick<Faults, "breakOneIn" | "damageOneIn"> {
  const draw = () => (random.below(2) === 0 ? Number.POSITIVE_INFINITY : 2 + random.below(12));
  // Snapshots are rare, so use a high corruption rate when corruption is enabled.
  return { breakOneIn: draw(), damageOneIn: Math.max(2, Math.ceil(draw() / 3)) };
}

/** Returns the settings with all faults disabled. */
export function calm(faults: Faults): Faults {
  return {
    ...faults,
    lossPercent: 0,
    duplicatePercent: 0,
    delayMs: 2,
    longDelayMs: 2,
    syncMs: 2,
    stallOneIn: Number.POSITIVE_INFINITY,
    crashInSyncOneIn: Number.POSITIVE_INFINITY,
    breakOneIn: Number.POSITIVE_INFINITY,
    damageOneIn: Number.POSITIVE_INFINITY,
    useEveryMs: 40,
    harms: [],
  };
}
