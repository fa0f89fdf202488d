/** Fault targets and their random selection. */
import type { Random } from "../../src/lib/clock.ts";
import type { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import type { ControlledProcess, LocalCluster } from "../../test/support/local-cluster.ts";
import type { Names } from "../cluster/network.ts";
import type { Surroundings } from "../cluster/surroundings.ts";
import type { Struck } from "../nemesis.ts";

export interface Victims extends Surroundings {
  readonly cluster: LocalCluster;
  readonly gateways: readonly ControlledProcess[];
  readonly names: Names;
  /** A connection that network faults do not affect. */
  readonly masters: MasterConnection;
}

export function one<T>(all: readonly T[], random: Random): T {
  return all[random.below(all.length)]!;
}

/** Returns a random non-empty subset. */
export function some<T>(all: readonly T[], random: Random): readonly T[] {
  const chosen = all.filter(() => random.below(2) === 0);
  return chosen.length > 0 ? chosen : [one(all, random)];
}

/** Combines faults on several targets into one. */
export async function together(striking: readonly Promise<Struck>[]): Promise<Struck> {
  const struck = await Promise.all(striking);
  const heal = async () => {
    await Promise.all(struck.map((each) => each.heal()));
  };
  return { victim: struck.map(({ victim }) => victim).join(", "), heal };
}
