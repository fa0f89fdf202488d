/**
 * Runs the "mistakes" workload: an operator makes one mistake after the other and repairs it, while
 * workers, mounts, a gateway and clients keep running. checker.ts has the rules.
 *
 * A deleted small file stays in its pack until compaction, so a search of the disks would notice
 * its loss late. Each round of writes therefore includes files that are too large for a pack.
 * `cli.log` has the operator's commands and their output.
 */
import { join } from "node:path";
import { type MistakeKind, mistakeKinds } from "../faults/kinds.ts";
import { needRunning } from "../faults/processes.ts";
import { linesOf, type Violation, writeLines } from "../history.ts";
import { type InflictedFault, randomOf } from "../nemesis.ts";
import { saveAccess } from "../s3/run.ts";
import { verdictOf, wrongWith } from "../verdict.ts";
import type { RunOptions, Verdict, Workload } from "../workload.ts";
import { type Setup, withWorld, type World } from "../world.ts";
import { checkMistakes } from "./checker.ts";
import { ClientHandle } from "./client-handle.ts";
import * as disks from "./disks.ts";
import * as doubles from "./doubles.ts";
import { fillUfs, Load, policies } from "./load.ts";
import * as masters from "./masters.ts";
import type { Input, MistakesOperation } from "./operations.ts";
import { Operator, spareHost } from "./operator.ts";

const scripts: Readonly<Record<MistakeKind, (operator: Operator) => Promise<void>>> = {
  "wipe-master": masters.wipeMaster,
  "wipe-masters": masters.wipeMasters,
  "wrong-cluster": masters.useWrongCluster,
  "roll-back-master": masters.rollBackMaster,
  "roll-back-masters": masters.rollBackMasters,
  "restore-backup": masters.restoreBackup,
  "restore-twice": masters.restoreTwice,
  "restore-older": masters.restoreOlder,
  "swap-tiers": disks.swapTiers,
  "swap-disks": disks.swapDisks,
  "roll-back-disk": disks.rollBackDisk,
  "clone-disk": doubles.cloneDisk,
  "clone-master": doubles.cloneMaster,
  "double-master": doubles.doubleMaster,
  "double-worker": doubles.doubleWorker,
  "double-mount": doubles.doubleMount,
};

const setup: Setup = {
  mounted: () => true,
  mountEnvironment: (client) => ({ WEIR_CLIENT_SHORT_CIRCUIT: String(client === 0) }),
  gateways: 1,
  spareHosts: [spareHost],
  // Calls must give up while a mistake lasts, so that their errors can be checked.
  settings: { client: { operationTimeoutMs: 6000 } },
};

export const mistakes: Workload = {
  faults: mistakeKinds,
  usualFaults: ["wrong-cluster", "restore-twice", "swap-tiers", "clone-disk", "double-worker"],
  seconds: 6,
  clients: 2,
  needsMount: true,
  run: async (options) => {
    const history = await fillUfs(join(options.directory, "root"));
    return withWorld(options, setup, (world) => runIn(world, history));
  },
};

async function runIn(world: World, history: MistakesOperation[]): Promise<Verdict> {
  const { options, names } = world;
  await saveAccess(world);
  const clients = await Promise.all(
    names.clients.map((host, client) => ClientHandle.start(world, client, host)),
  );
  const load = new Load(clients, history, randomOf(options.seed, 0));
  const operator = new Operator(world, load, clients);
  const faults: InflictedFault[] = [];
  const wrong: string[] = [];
  const complain = (error: unknown) => void wrong.push(messageOf(error));
  try {
    await operator.weir("fs", "mkdir", ...Object.keys(policies));
    for (const [path, flags] of Object.entries(policies)) {
      if (flags.length > 0) await operator.weir("policy", "set", path, ...flags);
    }
    const end = new AbortController();
    const background = load.runInBackground(end.signal).catch(complain);
    const isOk = await makeMistakes(operator, faults).finally(() => end.abort());
    await background;
    if (isOk) await load.readFiles({ isRepaired: true, isAll: true }).catch(complain);
    await operator.search();
    if (isOk) wrong.push(...(await wrongWith(world, { mayLose: true })));
  } finally {
    for (const client of clients) client.kill();
    await operator.close();
  }
  await writeLines(join(options.directory, "history.jsonl"), history);
  await writeLines(join(options.directory, "faults.jsonl"), faults);
  const violations = checkMistakes(history);
  const isWrite = ({ input }: { readonly input: unknown }) => (input as Input).kind === "write";
  const shown = history.filter(({ client }) => client >= 0);
  return verdictOf(options, {
    shown: { history: shown, faults, violations, isWrite },
    details: firstOfEachKind(violations).flatMap(linesOf),
    wrong,
  });
}

/** Stops after the first mistake with a bad outcome, and returns whether there was none. */
async function makeMistakes(operator: Operator, faults: InflictedFault[]): Promise<boolean> {
  const { load, world } = operator;
  const { cluster, gateways, clientMounts } = world;
  const mounts = clientMounts.map(({ supervisor }) => supervisor);
  for (const kind of drawMistakes(world.options)) {
    const beganNs = process.hrtime.bigint();
    let unhealed: string | undefined;
    try {
      load.beginMistake();
      await load.work();
      await scripts[kind](operator);
      await operator.checkService();
      await operator.search();
      [...cluster.masters, ...cluster.workers, ...gateways, ...mounts].forEach(needRunning);
    } catch (error) {
      unhealed = messageOf(error);
    }
    const endedNs = process.hrtime.bigint();
    const lastsMs = Number(endedNs - beganNs) / 1e6;
    faults.push({ kind, victim: "", afterMs: 0, lastsMs, beganNs, endedNs, unhealed });
    if (unhealed !== undefined || checkMistakes(load.history).length > 0) return false;
  }
  return true;
}

/** Yields each of the run's mistakes once, in an order that the seed decides, and more while time is left. */
function* drawMistakes({ faults, seed, seconds }: RunOptions): Generator<MistakeKind> {
  const random = randomOf(seed, 101);
  const endMs = performance.now() + seconds * 1000;
  for (let round = 0; faults.length > 0; round++) {
    const left = mistakeKinds.filter((kind) => faults.includes(kind));
    while (left.length > 0) {
      if (round > 0 && performance.now() > endMs) return;
      yield left.splice(random.below(left.length), 1)[0]!;
    }
  }
}

/** One cause often affects hundreds of files, which would hide the other causes. */
function firstOfEachKind<Of extends Violation<MistakesOperation>>(violations: readonly Of[]): Of[] {
  const kindOf = ({ explanation }: Of) => explanation.replace(/\/\S+|\d+|:.*/g, "");
  const kinds = violations.map(kindOf);
  return violations.filter((_, i) => kinds.indexOf(kinds[i]!) === i);
}

function messageOf(error: unknown): string {
  const { message, cause } = error as Error;
  return cause instanceof Error ? `${message} (${cause.message})` : message;
}
