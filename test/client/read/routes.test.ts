import assert from "node:assert/strict";
import { chooseRoutes, type RoutedRead } from "../../../src/client/read/routes.ts";
import type { InodeId, WorkerId } from "../../../src/lib/ids.ts";
import { clusterView, type Situation } from "../cluster-view.ts";

interface Case extends Situation, Pick<RoutedRead, "hasMissed"> {
  readonly holders?: readonly number[];
  readonly isDirty?: boolean;
}

/** A claim, its situation, and the routes. The owner is worker 7, and 8 and 9 stand in for it. */
type Claim = readonly [string, Case, string];

const dirty = { isDirty: true, holders: [1, 2] };

const claims: Record<RoutedRead["kind"], readonly Claim[]> = {
  stream: [
    ["reads dirty data from its holders, the nearest first", { ...dirty, near: [2] }, "2, 1"],
    ["keeps a slow holder of dirty data as the last resort", { ...dirty, slow: [1] }, "2, 1"],
    ["hedges the owner with a last holder", { holders: [1] }, "7 loads, 1, 8 loads, 9 loads"],
    ["hedges with the next in rank if there is no holder", {}, "7 loads, 8, 8 loads, 9 loads"],
    [
      "probes a near holder before the owner",
      { holders: [1, 2], near: [2], rank: [7] },
      "2, 7 loads, 1",
    ],
    [
      "prefers an owner that is a near holder itself",
      { holders: [1, 7], near: [1, 7], rank: [7] },
      "7 loads, 1",
    ],
    [
      "probes before it asks a slow owner, but lets no other load first",
      { holders: [1], slow: [7] },
      "1, 7 loads, 8 loads, 9 loads",
    ],
    ["does not probe a slow holder", { holders: [1], slow: [1], rank: [7] }, "7 loads"],
    ["falls back to the holders if no worker is listed", { holders: [1], rank: [] }, "1"],
  ],
  inPlace: [
    [
      "tries the holders of dirty data in the layout's order",
      { ...dirty, near: [2] },
      "1 in place, 2 in place",
    ],
    ["ignores remote holders", { holders: [1] }, "7 loads in place"],
    [
      "probes near holders in the layout's order, and then has the owner or a near worker load",
      { holders: [1, 2], near: [1, 2], slow: [1] },
      "1 in place, 2 in place, 7 loads in place, 2 loads in place",
    ],
    ["asks an owner that is a holder only once", { holders: [7], near: [7] }, "7 loads in place"],
  ],
  whole: [
    ["tries all holders of dirty data", dirty, "1 in place, 2 in place"],
    ["tries only near workers for cached data", { holders: [1], near: [7] }, "7 in place"],
  ],
  get: [
    ["asks the best holder of dirty data", { ...dirty, near: [2] }, "2"],
    ["asks the owner, and not a remote holder", { holders: [1] }, "7"],
    ["asks the first near holder", { holders: [1, 2, 3], near: [2, 3] }, "2"],
    ["prefers an owner that is a near holder itself", { holders: [1, 7], near: [1, 7] }, "7"],
    ["gives up on last holders after a miss", { holders: [1], near: [1], hasMissed: true }, "7"],
    ["stays with the holders of dirty data after a miss", { ...dirty, hasMissed: true }, "1"],
    ["leaves a slow worker to a stream", { slow: [7] }, ""],
    ["leaves a co-located worker to a read in place", { near: [7], shared: [7] }, ""],
  ],
  batch: [
    ["tries only the best holder of dirty data", { ...dirty, near: [2] }, "2 either way"],
    [
      "reads from the owner in place, or else over the network",
      { holders: [1] },
      "7 loads in place, 7 loads",
    ],
    [
      "probes a near holder, and has a near worker load before a remote owner",
      { holders: [2], near: [2] },
      "2 either way, 7 loads in place, 2 loads in place, 7 loads",
    ],
  ],
  prefetch: [
    [
      "probes the best holder and then the owner",
      { holders: [1, 2] },
      "1 either way, 7 either way",
    ],
    ["asks an owner that is the best holder only once", { holders: [7] }, "7 either way"],
    ["skips workers that are down", { ...dirty, down: [1] }, "2 either way"],
  ],
};

const stripe = { inode: 5 as InodeId, offset: 0, blockSizeBytes: 1 << 26 };
const suffixes = { network: "", inPlace: " in place", either: " either way" };

for (const [kind, table] of Object.entries(claims) as [RoutedRead["kind"], readonly Claim[]][]) {
  describe(`the choice of workers for a read of the kind ${kind}`, () => {
    for (const [claim, situation, expected] of table) {
      it(claim, () => {
        const holders = (situation.holders ?? []) as WorkerId[];
        const read = {
          ...situation,
          kind,
          holders,
          stripe: situation.isDirty ? undefined : stripe,
        };
        const routes = chooseRoutes(read, clusterView(situation)).map(
          ({ worker, loads, transport }) =>
            `${worker}${loads ? " loads" : ""}${suffixes[transport]}`,
        );
        assert.equal(routes.join(", "), expected);
      });
    }
  });
}
