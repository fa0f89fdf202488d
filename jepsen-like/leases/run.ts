/**
 * Runs the "leases" workload: two FUSE mounts, one with `defer_commits`, use the same directories
 * while they are paused, cut off from the masters or given a wrong clock rate, and while leaders
 * change.
 */
import { ChangeFeed } from "../../src/client/metadata/change-feed.ts";
import { systemClock } from "../../src/lib/clock.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { type FaultKind, holderFaults } from "../faults/kinds.ts";
import { linesOf } from "../history.ts";
import { verdictOf, wrongWith } from "../verdict.ts";
import type { Verdict, Workload } from "../workload.ts";
import { type Setup, withWorld, workUnderFaults, type World } from "../world.ts";
import { checkLeases, type Input, type LeaseOperation } from "./checker.ts";
import { defersCommits } from "./directory.ts";
import { Watches } from "../../src/client/metadata/watches.ts";
import { leaseRecallsTopic } from "../../src/rpc/protocol/master/feed.ts";

/** A run proves little unless this share of its directories was leased and then recalled. */
const minRecalledShare = 0.5;
/** Faults are shorter than the mounts' timeouts, so few calls have a reason to fail. */
const maxFailedShare = 0.05;

const usualFaults: readonly FaultKind[] = [
  ...holderFaults,
  ...(["kill-leader", "pause-leader", "cut-leader", "drift-clock"] as const),
];

const setup: Setup = {
  mounted: () => true,
  mountEnvironment: (client) => ({ WEIR_FUSE_DEFER_COMMITS: String(defersCommits(client)) }),
  skewsMounts: true,
};

export const leases: Workload = {
  faults: [...usualFaults, "kill-masters", "pause-some", "cut-one", "cut-one-way", "move-lead"],
  usualFaults,
  seconds: 30,
  clients: 2,
  needsMount: true,
  run: (options) => withWorld(options, setup, runIn),
};

async function runIn(world: World): Promise<Verdict> {
  const recalled = new Set<number>();
  const ignore = () => undefined;
  const watches = new Watches(systemClock);
  watches.isNeeded = () => true;
  watches.add(leaseRecallsTopic, 0);
  const feed = new ChangeFeed({
    masters: world.masters.each,
    watches,
    clock: systemClock,
    logger: silentLogger,
    listener: {
      onGap: ignore,
      onLive: ignore,
      onConfirmed: ignore,
      onChange: ({ leaseRecalls = [] }) => {
        for (const { directory } of leaseRecalls) recalled.add(directory);
      },
    },
  });
  const working = workUnderFaults<LeaseOperation>(world, "leases/client.ts");
  const { history, faults } = await working.finally(() => feed.close());

  const wrong = [...(await wrongWith(world, { mayLose: false }))];
  const paths = history.map(({ input }) => input.path.split("/", 2));
  const directories = new Set(paths.flatMap((names) => ["", names[0], names.join()])).size;
  const remark = `leases on ${recalled.size} of ${directories} directories granted and recalled`;
  if (recalled.size < minRecalledShare * directories) wrong.push(`inconclusive: only ${remark}`);
  const errors = history.flatMap(({ result }) => (result.kind === "ok" ? [] : result.code));
  if (errors.length > maxFailedShare * history.length) {
    wrong.push(`${errors.length} calls failed, the first with ${errors[0]!}`);
  }
  const soonNs = BigInt(world.cluster.config.client.operationTimeoutMs) * 500_000n;
  for (const { result, calledNs, returnedNs } of history) {
    // EIO reports a change that was lost with its lease. Anything else must have been retried.
    if (result.kind === "ok" || result.code.startsWith("EIO")) continue;
    if (returnedNs - calledNs < soonNs) wrong.push(`a call gave up early: ${result.code}`);
  }
  const violations = checkLeases(history);
  const isWrite = ({ input }: { readonly input: unknown }) => "content" in (input as Input);
  return verdictOf(world.options, {
    shown: { history, faults, violations, isWrite },
    details: violations.slice(0, 10).flatMap(linesOf),
    wrong,
    remark,
  });
}
