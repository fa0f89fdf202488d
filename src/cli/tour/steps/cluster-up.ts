/** Step 1: checks that a leader is elected and that all workers are live. */
import { expectEqual, leaderOf, type Step } from "../step.ts";

export const clusterUp: Step = {
  title: "Cluster up",
  async run(tour) {
    const { cluster, client, mount } = tour;
    const leader = await leaderOf(tour);
    const live = (await client.replicas.workers()).filter(({ state }) => state === "live").length;
    expectEqual("live workers", live, cluster.workers.length);
    const access = mount === undefined ? "no mount (--no-fuse)" : "mounted at ./mnt";
    return [`${cluster.masters.length} masters led by ${leader.name}, ${live} workers, ${access}`];
  },
};
