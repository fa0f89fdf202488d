/** Network partition topologies. */
import type { Random } from "../../src/lib/clock.ts";
import type { Link } from "../cluster/network.ts";

export interface Parties {
  /** The leader first. */
  readonly masters: readonly string[];
  /** Workers and clients. */
  readonly others: readonly string[];
}

export interface Cut {
  /** A description of the isolated processes, for the report. */
  readonly victim: string;
  readonly links: readonly Link[];
}

export type Shape = (parties: Parties, random: Random) => Cut;

export const shapes = {
  "cut-leader": (parties, random) => split(parties, [parties.masters[0]!], random),
  "cut-one": (parties, random) => {
    const one = parties.masters[random.below(parties.masters.length)]!;
    return split(parties, [one], random);
  },
  /** The leader stays with a majority. */
  "cut-minority": (parties, random) =>
    split(parties, parties.masters.slice(-minorityOf(parties)), random),
  /** The leader is left with a minority. */
  "cut-majority": (parties, random) =>
    split(parties, parties.masters.slice(0, minorityOf(parties)), random),
  /** Each of five masters reaches its two neighbours, so each sees a different majority. */
  "cut-ring": ({ masters }, random) => {
    const ring = shuffled(masters, random);
    const areNeighbours = (i: number, k: number) => [1, ring.length - 1].includes(Math.abs(i - k));
    const links = ring.flatMap((from, i) =>
      ring.filter((_, k) => k !== i && !areNeighbours(i, k)).map((to): Link => [from, to]),
    );
    return { victim: `ring of ${ring.join(", ")}`, links };
  },
  /** Two halves, and one master that both can reach. */
  "cut-bridge": ({ masters }, random) => {
    const [bridge, ...ends] = shuffled(masters, random);
    const half = Math.ceil(ends.length / 2);
    return {
      victim: `${ends.slice(0, half).join(", ")} from ${ends.slice(half).join(", ")}, not from ${bridge!}`,
      links: between(ends.slice(0, half), ends.slice(half)),
    };
  },
  /** One master can receive from the others but not send, or the reverse. */
  "cut-one-way": ({ masters }, random) => {
    const one = masters[random.below(2) === 0 ? 0 : random.below(masters.length)]!;
    const rest = masters.filter((master) => master !== one);
    return random.below(2) === 0
      ? { victim: `what ${one} sends`, links: rest.map((to) => [one, to]) }
      : { victim: `what ${one} is sent`, links: rest.map((from) => [from, one]) };
  },
} satisfies Record<string, Shape>;

/**
 * Partitions the masters. Half of the time workers and clients can reach both sides. Otherwise each
 * is assigned to one side.
 */
function split({ masters, others }: Parties, side: readonly string[], random: Random): Cut {
  const aside = random.below(2) === 0 ? [] : others.filter(() => random.below(2) === 0);
  const withSides = aside.length > 0;
  const here = [...side, ...aside];
  const there = [...masters, ...(withSides ? others : [])].filter((name) => !here.includes(name));
  return { victim: here.join(", "), links: between(here, there) };
}

function minorityOf({ masters }: Parties): number {
  return Math.floor((masters.length - 1) / 2);
}

/** Returns the links between two groups, in both directions. */
export function between(some: readonly string[], others: readonly string[]): Link[] {
  return some.flatMap((one) =>
    others.flatMap((other): Link[] => [
      [one, other],
      [other, one],
    ]),
  );
}

function shuffled(names: readonly string[], random: Random): string[] {
  const left = [...names];
  return names.map(() => left.splice(random.below(left.length), 1)[0]!);
}
