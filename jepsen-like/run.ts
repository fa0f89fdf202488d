/**
 * Runs a workload on a real cluster under seeded faults, reads the final state after healing, and
 * checks the whole history.
 */
import { join } from "node:path";
import { Session } from "../src/client/session/session.ts";
import { systemClock } from "../src/lib/clock.ts";
import { silentLogger } from "../src/lib/logger.ts";
import { wrongThreads } from "./data-threads.ts";
import { type FaultKind, mountFaults, survivable } from "./faults/kinds.ts";
import { linesOf, type Operation, writeLines } from "./history.ts";
import type { ClientOptions, MastersWorkload } from "./masters-workload.ts";
import { randomOf } from "./nemesis.ts";
import { complaintsOf, verdictOf, wrongWith } from "./verdict.ts";
import type { Verdict, Workload } from "./workload.ts";
import { withWorld, workUnderFaults, type World } from "./world.ts";

/** Maximum number of violations printed. */
const maxTold = 10;
/** Default faults, few enough for a short run. */
const usualFaults: readonly FaultKind[] = [
  ...(["kill-leader", "pause-leader", "kill-follower", "kill-worker", "lose-workers"] as const),
  ...(["kill-masters", "cut-leader", "cut-one-way"] as const),
  ...mountFaults,
];

export function onMasters<Input, Output>(workload: MastersWorkload<Input, Output>): Workload {
  const { seconds, clients = 5, faults = survivable, setup = {} } = workload;
  return {
    seconds,
    clients,
    faults,
    usualFaults,
    needsMount: setup.mounted !== undefined,
    run: (options) => withWorld(options, setup, (world) => runIn(world, workload)),
  };
}

async function runIn<Input, Output>(
  world: World,
  workload: MastersWorkload<Input, Output>,
): Promise<Verdict> {
  type Op = Operation<Input, Output>;
  const { cluster, masters, options } = world;
  const session = new Session({
    masters,
    clock: systemClock,
    logger: silentLogger,
    clientName: "jepsen-control",
    operationTimeoutMs: 30_000,
  });
  const ours: Op[] = [];
  const control: ClientOptions<Input, Output> = {
    ...options,
    session,
    masters,
    config: cluster.config,
    configPath: cluster.configPath,
    client: -1,
    mountPoint: undefined,
    random: randomOf(options.seed, 99),
    isRunning: () => false,
    rateLimit: () => Promise.resolve(),
    record: (operation) => ours.push(operation),
  };
  try {
    await workload.prepare?.(control);
    const { history: theirs, faults } = await workUnderFaults<Op>(world, "client-process.ts");
    // A final read that fails or never finishes also fails the run.
    const unhealed = await complaintsOf(() => workload.lastLook(control, theirs).then(() => []));
    const history = [...theirs, ...ours];
    await writeLines(join(options.directory, "history.jsonl"), history);
    const mayLose = workload.faults?.includes("lose-workers") === true;
    const wrong = [...unhealed, ...(await wrongWith(world, { mayLose }))];
    const isDue = Object.hasOwn(workload.setup?.settings?.client ?? {}, "dataThreads");
    wrong.push(...(await wrongThreads(world, { isDue })));
    const violations = workload.judge(history);
    const isWrite = ({ input }: { readonly input: unknown }) => workload.isWrite(input as Input);
    return verdictOf(options, {
      shown: { history, faults, violations, isWrite },
      details: violations
        .slice(0, maxTold)
        .flatMap(linesOf)
        .map((line) => line.slice(0, 400)),
      wrong,
      remark: await workload.remark?.(control),
    });
  } finally {
    await session.close();
  }
}
