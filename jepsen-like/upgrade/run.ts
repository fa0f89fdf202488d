/**
 * Runs the "upgrade" workload: a cluster of the latest release is upgraded to this build
 * (scenario.ts), while clients use its mounts (client.ts). No call may fail.
 *
 * Each release leads the other, and sends it a snapshot. The mounts change their release before the
 * workers, so the mounts of each wait for the workers of the other. The only fault is
 * `kill-leader`, at fixed steps and during the finalization.
 */
import assert from "node:assert/strict";
import { readdir, readFile } from "node:fs/promises";
import { join, relative } from "node:path";
import { eventually } from "../../test/support/eventually.ts";
import { runClient } from "../clients.ts";
import { hostIn } from "../cluster/surroundings.ts";
import { linesOf, type Violation, writeLines } from "../history.ts";
import { complaintsOf, verdictOf, wrongWith } from "../verdict.ts";
import type { RunOptions, Verdict, Workload } from "../workload.ts";
import { namesOf, withWorld, type World } from "../world.ts";
import { type Call, contentOf, stickyMode, type UpgradeOperation } from "./operations.ts";
import { Releases } from "./releases.ts";
import { runScenario } from "./scenario.ts";
import { retainedEntries, Steps } from "./steps.ts";

/** Time limit for a round of a client's calls, and for the last write-back. */
const stuckMs = 120_000;
/** The clients work until the scenario ends, which may be this long after the run's time. */
const maxOvertimeSeconds = 1800;

export const upgrade: Workload = {
  // The scenario decides when they strike.
  faults: ["kill-leader"],
  usualFaults: ["kill-leader"],
  seconds: 20,
  clients: 2,
  needsMount: true,
  run,
};

async function run(options: RunOptions): Promise<Verdict> {
  assert(options.clients >= 2, 'Cannot run "upgrade" with one client: expected at least 2');
  const { masters, workers, clients } = namesOf(options, {});
  const hosts = [...masters, ...workers, ...clients];
  const releases = await Releases.create(join(options.directory, "packages"), hosts);
  const setup = {
    mounted: () => true,
    packageOf: (name: string) => releases.packageOf(name),
    settings: { master: { retainedEntries } },
  };
  return withWorld(options, setup, (world) => runIn(world, releases));
}

async function runIn(world: World, releases: Releases): Promise<Verdict> {
  const { options, cluster } = world;
  const load = startLoad(world);
  const steps = new Steps(world, releases, load.work);
  const wrong: string[] = [];
  await runScenario(steps).catch((error: unknown) => wrong.push((error as Error).message));
  const history = await load.stop();
  const { faults } = steps;
  await writeLines(join(options.directory, "history.jsonl"), history);
  await writeLines(join(options.directory, "faults.jsonl"), faults);
  if (wrong.length === 0) {
    wrong.push(...(await complaintsOf(() => checkUfs(join(cluster.directory, "root"), history))));
    wrong.push(...(await wrongWith(world, { mayLose: false })));
  }
  const violations = history.flatMap(checkCall);
  const isWrite = ({ input }: { readonly input: unknown }) => (input as Call).kind === "rename";
  return verdictOf(options, {
    shown: { history, faults, violations, isWrite },
    details: violations.slice(0, 3).flatMap(linesOf),
    wrong,
    remark: `${steps.mixedComparisons} comparisons of mixed masters`,
  });
}

function startLoad(world: World) {
  const { options, cluster, names, mountPoints } = world;
  const extension = new AbortController();
  /** When each client called its latest chmod, which it does once in a round. */
  const workedNs = names.clients.map(() => 0n);
  let stopped: string | undefined;
  const order = { ...options, seconds: 0, operations: options.seconds + maxOvertimeSeconds };
  const histories = names.clients.map((name, client) =>
    runClient<UpgradeOperation>(
      "upgrade/client.ts",
      { ...order, client, configPath: cluster.configPath, mountPoint: mountPoints.get(client) },
      {
        command: hostIn(world, name).command,
        environment: {},
        extension: extension.signal,
        onOperation: ({ input, calledNs }) => {
          if (input.kind === "chmod") workedNs[client] = calledNs;
        },
      },
    ).finally(() => (stopped ??= name)),
  );
  const ended = Promise.allSettled(histories);
  return {
    work: async () => {
      const nowNs = process.hrtime.bigint();
      const isOver = () => stopped !== undefined || workedNs.every((ns) => ns > nowNs);
      await eventually("the clients to make progress", isOver, stuckMs);
      assert(stopped === undefined, `the upgrade was abandoned, because ${stopped} stopped`);
    },
    stop: async () => {
      extension.abort();
      await ended;
      return (await Promise.all(histories)).flat();
    },
  };
}

/** Checks that a call succeeded, and that chmod had the same effect under every leader. */
function checkCall(operation: UpgradeOperation): Violation<UpgradeOperation>[] {
  const { input, result } = operation;
  const violation = (explanation: string) => [{ explanation, operations: [operation] }];
  if (result.kind !== "ok") return violation(`${input.kind} failed: ${result.code}`);
  if (input.kind !== "chmod" || result.output === stickyMode) return [];
  return violation(`chmod set the mode ${result.output?.toString(8)}`);
}

/** Waits until the UFS has exactly the files that the clients left. */
async function checkUfs(root: string, history: readonly UpgradeOperation[]): Promise<string[]> {
  const sizes = new Map<string, number>();
  for (const { kind, path, size } of history.map(({ input }) => input)) {
    if (size !== undefined) sizes.set(path, size);
    if (kind === "remove") sizes.delete(`${path}/file`);
  }
  let differing: string[] = [];
  const matches = async () => {
    const entries = await readdir(root, { recursive: true, withFileTypes: true });
    const files = entries.filter((entry) => entry.isFile());
    const paths = files.map(({ parentPath, name }) => relative(root, join(parentPath, name)));
    differing = paths.filter((path) => path.startsWith("load-") && !sizes.has(path));
    for (const [path, size] of sizes) {
      const found = await readFile(join(root, path)).catch(() => undefined);
      if (found?.equals(contentOf(path, size)) !== true) differing.push(path);
    }
    return differing.length === 0;
  };
  return eventually("write-back", matches, stuckMs, 500).then(
    () => [],
    () => [`the UFS differs in ${differing.length} files: ${differing.slice(0, 5).join(", ")}`],
  );
}
