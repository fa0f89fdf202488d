/** Network faults. */
import assert from "node:assert/strict";
import type { Random } from "../../src/lib/clock.ts";
import { Network } from "../cluster/network.ts";
import { leaderOf } from "../masters.ts";
import type { Strike, Strikes, Struck } from "../nemesis.ts";
import { between, type Shape, shapes } from "./partitions.ts";
import { one, some, together, type Victims } from "./victims.ts";

/** Returns partition faults, which drop traffic silently. */
export function cutStrikes(victims: Victims) {
  const { masters, workers, clients } = victims.names;
  const inShape =
    (shape: Shape): Strike =>
    async (random) => {
      const leader = await leaderOf(victims.masters);
      if (leader === undefined) return undefined;
      const led = [leader, ...masters.filter((name) => name !== leader)];
      const { victim, links } = shape({ masters: led, others: [...workers, ...clients] }, random);
      return { victim, heal: await victims.links.drop(links) };
    };
  const part = async (these: readonly string[], those: readonly string[]): Promise<Struck> => ({
    victim: `${these.join(", ")} from ${those.join(", ")}`,
    heal: await victims.links.drop(between(these, those)),
  });
  const ofMasters = Object.entries(shapes).map(([kind, shape]) => [kind, inShape(shape)]);
  return {
    ...(Object.fromEntries(ofMasters) as Strikes<keyof typeof shapes>),
    // The worker keeps serving, but cannot know whether it may still write to a UFS.
    "isolate-worker": (random) => part([one(workers, random)], masters),
    // The masters still hear from the worker, and so keep offering it.
    "cut-worker": (random) => {
      const victim = one(workers, random);
      return part([victim], [...workers.filter((name) => name !== victim), ...clients]);
    },
    "cut-clients": () => part(clients, workers),
  } satisfies Strikes;
}

/** Returns packet loss, delay and bandwidth faults. */
export function packetStrikes({ links, names: { masters, workers, clients } }: Victims) {
  const network = () => {
    assert(links instanceof Network);
    return links;
  };
  const delay = async (host: string, random: Random): Promise<Struck> => {
    const minMs = random.below(50);
    const maxMs = minMs + 1 + random.below(300);
    const heal = await network().delay(host, [minMs, maxMs]);
    return { victim: `${host} by ${minMs} to ${maxMs} ms`, heal };
  };
  const slow = async (host: string, random: Random): Promise<Struck> => {
    const kilobits = 100 * 2 ** random.below(5);
    await network().slow(host, kilobits);
    return { victim: `${host} at ${kilobits} kbit/s`, heal: () => network().restoreSpeed(host) };
  };
  return {
    "lose-packets": async (random) => {
      const percent = 5 + random.below(35);
      const ofMasters = masters.flatMap((master, i) =>
        between([master], [...masters.slice(i + 1), ...workers, ...clients]),
      );
      return {
        victim: `${percent} % of what masters send and are sent`,
        heal: await network().drop(ofMasters, percent),
      };
    },
    "delay-packets": (random) => together(some(masters, random).map((host) => delay(host, random))),
    "slow-links": (random) => together(some(masters, random).map((host) => slow(host, random))),
    // A NATS server shares its worker's host.
    "slow-nats": (random) =>
      together(some(workers, random).map((host) => one([delay, slow], random)(host, random))),
  } satisfies Strikes;
}
