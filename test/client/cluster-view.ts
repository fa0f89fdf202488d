/** A fixed view of the workers, for tests of the choice between them. */
import type { ClusterView } from "../../src/client/read/routes.ts";
import type { WorkerId } from "../../src/lib/ids.ts";

export interface Situation {
  /** The owner of every stripe, and its stand-ins. Default: 7, 8 and 9. */
  readonly rank?: readonly number[];
  /** The workers on the reader's machine. */
  readonly near?: readonly number[];
  /** The workers whose storage the reader can access. */
  readonly shared?: readonly number[];
  readonly slow?: readonly number[];
  readonly down?: readonly number[];
}

export function clusterView(situation: Situation): ClusterView {
  const { shared = [], slow = [], down = [] } = situation;
  const rank = (situation.rank ?? [7, 8, 9]) as WorkerId[];
  const near = (situation.near ?? []) as WorkerId[];
  const avoids = (id: WorkerId) => slow.includes(id) || down.includes(id);
  const cost = (id: WorkerId) => 2 * Number(avoids(id)) + Number(!near.includes(id));
  return {
    owners: {
      of: () => rank,
      first: () => rank[0],
      local: () => [...rank.slice(0, 1), ...near.filter((id) => id !== rank[0] && !avoids(id))],
      isNear: (id) => near.includes(id),
      isShared: (id) => shared.includes(id),
    },
    replicas: {
      inOrder: (ids) => ids.toSorted((a, b) => cost(a) - cost(b)),
      avoids,
      isDown: (id) => down.includes(id),
    },
  };
}
