/** UFS faults: an unreachable, slow or throttling bucket. */
import { sleep } from "../../src/lib/clock.ts";
import { type S3Tap, slowDown } from "../../test/support/servers/s3-tap.ts";
import type { Strikes, Struck } from "../nemesis.ts";
import type { Victims } from "./victims.ts";

export function storeStrikes({ bucket }: Victims) {
  const mislead = async (
    how: Partial<Pick<S3Tap, "beforeCall" | "afterCall">>,
  ): Promise<Struck> => {
    const { tap } = bucket!;
    const { beforeCall, afterCall } = tap;
    Object.assign(tap, how);
    const heal = async () => {
      Object.assign(tap, { beforeCall, afterCall });
    };
    return { victim: "store", heal };
  };
  return {
    // Responses to requests that did execute are dropped too.
    "cut-store": (random) =>
      mislead({
        beforeCall: async () => random.below(2) === 0,
        afterCall: () => Promise.reject(new Error("cut off")),
      }),
    "slow-store": (random) =>
      mislead({ beforeCall: () => sleep(random.below(1500)).then(() => true) }),
    "busy-store": (random) =>
      mislead({ beforeCall: async () => (random.below(3) > 0 ? slowDown : true) }),
  } satisfies Strikes;
}
