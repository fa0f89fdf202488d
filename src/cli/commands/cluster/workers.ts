/** `weir workers`: the workers of the cluster, and how one of them leaves it without taking data along. */
import type { Command } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import type { Duties } from "../../../client/admin/replicas.ts";
import { sleep } from "../../../lib/clock.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { WorkerInfo } from "../../../rpc/protocol/namespace.ts";
import { withPaths } from "../../attempt.ts";
import { type CliContext, type CommonOptions, commandsBelow, withClient } from "../../context.ts";
import { disksText } from "../../disks-text.ts";
import { answer, bytesText, countOf, countText, durationText, table } from "../../output.ts";
import { limitOption } from "../policy/data-jobs.ts";

/** How often a worker that is drained is looked at; more seldom, if looking takes more than a tenth of the time. */
const lookMs = 500;
/** Between two lines about it. */
const tellMs = 5000;

/** A worker with what it keeps that no store has; undefined where it neither leaves nor is lost. */
type Shown = Omit<WorkerInfo, "state"> & {
  readonly state: ReturnType<typeof stateOf>;
  readonly duties: Duties | undefined;
};

interface DrainOptions extends CommonOptions {
  readonly wait: boolean;
  readonly background?: true;
  readonly end?: true;
  /** Bytes a second. */
  readonly limit?: number;
}

export function registerWorkers(program: Command, context: CliContext): void {
  const workers = program
    .command("workers")
    .helpCommand(false)
    .description("the workers of the cluster: who they are, and how one leaves without loss");
  workers.addHelpText(
    "after",
    "\nExamples:\n  $ weir workers ls\n  $ weir workers drain 3\n\nA worker is called by its number, its address, or its host where it is the only one.",
  );
  const command = commandsBelow(workers, "weir workers");

  command("ls", "show the workers, and what those keep that leave or are lost", [
    "ls",
    "ls --json | jq '.[] | select(.state == \"lost\")'",
  ]).action((options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const all = await client.replicas.workers();
      const shown = await Promise.all(all.map((each) => shownOf(client, each)));
      answer(output, shown, workersText);
    }),
  );

  command(
    "drain <name>",
    "have others keep what a worker keeps, and return when it may be stopped",
    ["drain 3", "drain 10.0.0.3:19997 --limit 50MB --background", "drain 3 --end"],
  )
    .option(...limitOption)
    .option("--background", "do not wait; weir workers ls shows how far it is")
    .option("--no-wait", "the same")
    .option("--end", "drain it no more: it takes part again")
    .action((name: string, options: DrainOptions) =>
      withPaths(context, options, { verb: "drain", subjects: [name] }, async (client, output) => {
        const { id } = called(name, await client.replicas.workers());
        const end = options.end === true;
        await client.replicas.drain(id, { end, bytesPerSecond: options.limit });
        const isWaitedFor = options.wait && options.background !== true && !end;
        const duties = await (isWaitedFor
          ? drained(context, client, name)
          : client.replicas.dutiesOf(id));
        answer(output, { id, draining: !end, duties }, () =>
          end ? `Worker ${id} takes part again` : `Worker ${id} keeps ${dutiesText(duties)}`,
        );
      }),
    );

  command("forget <name>", "wait no more for a lost worker", ["forget 3", "forget 3 --lose"])
    .option("--lose", "also if it alone keeps data that no store has: that is lost then")
    .action((name: string, options: CommonOptions & { lose?: true }) =>
      withPaths(context, options, { verb: "forget", subjects: [name] }, async (client, output) => {
        const { id, state } = called(name, await client.replicas.workers());
        if (state === "live") {
          throw new WeirError(
            "Busy",
            `Cannot forget "${name}": it is live; run weir workers drain ${id}, then stop it`,
          );
        }
        const { alone } = await client.replicas.dutiesOf(id);
        if (alone > 0 && options.lose !== true) {
          throw new WeirError(
            "NotEmpty",
            `Cannot forget "${name}": ${aloneText(alone)}; start it again, or give them up by --lose`,
          );
        }
        await client.replicas.forget(id);
        answer(output, { id, lost: alone }, () => `Worker ${id} is forgotten`);
      }),
    );
}

/** What a worker is, in a word. */
export function stateOf({ state, draining }: Pick<WorkerInfo, "state" | "draining">) {
  return state === "live" && draining === true ? "draining" : state;
}

/**
 * The worker that somebody means by a number, an address or a host. Exported for its test.
 * @throws WeirError `NotFound` when there is none, `InvalidArgument` when there are several
 */
export function called(name: string, workers: readonly WorkerInfo[]): WorkerInfo {
  const exact = workers.find(({ id, address }) => String(id) === name || address === name);
  if (exact !== undefined) return exact;
  const there = workers.filter(({ host }) => host === name);
  const [only] = there;
  if (only === undefined) {
    throw new WeirError(
      "NotFound",
      `Cannot find worker "${name}": none has this number, address or host, see weir workers ls`,
    );
  }
  if (there.length === 1) return only;
  const all = there.map((worker) => `${worker.id} (${stateOf(worker)})`).join(", ");
  throw new WeirError(
    "InvalidArgument",
    `Cannot find worker "${name}": several are on this host, wanted the number of one: ${all}`,
  );
}

/**
 * Waits until others keep what a worker keeps, and tells how far that is.
 * @throws WeirError `Lost` when the worker is gone with what it alone keeps, `Cancelled` when waiting was interrupted
 */
async function drained(context: CliContext, client: WeirClient, name: string): Promise<Duties> {
  const interruption = context.interruption();
  const firstMs = performance.now();
  let toldMs = firstMs;
  let max = 0;
  for (;;) {
    const beginMs = performance.now();
    const { id, state } = called(name, await client.replicas.workers());
    const duties = await client.replicas.dutiesOf(id);
    if (duties.blockFiles === 0) return duties;
    max = Math.max(max, duties.bytes);
    if (state === "lost" && duties.alone > 0) {
      throw new WeirError(
        "Lost",
        `Cannot drain "${name}": it is lost, and ${aloneText(duties.alone)}; start it again`,
      );
    }
    if (performance.now() - toldMs >= tellMs) {
      toldMs = performance.now();
      const moved = { bytes: max - duties.bytes, tookMs: toldMs - firstMs };
      context.stderr.write(
        `Worker ${id} still keeps ${dutiesText(duties)}${wayText(duties, moved)}\n`,
      );
    }
    const restMs = Math.max(lookMs, 9 * (performance.now() - beginMs));
    await sleep(restMs, interruption).catch(() => {
      const is = "others go on taking over what it keeps, see weir workers ls; --end ends that";
      throw new WeirError("Cancelled", `Cannot wait for "${name}" any longer: ${is}`);
    });
  }
}

async function shownOf(client: WeirClient, worker: WorkerInfo): Promise<Shown> {
  const state = stateOf(worker);
  const duties = state === "live" ? undefined : await client.replicas.dutiesOf(worker.id);
  return { ...worker, state, duties };
}

function workersText(workers: readonly Shown[]): string {
  const all = table(
    ["WORKER", "HOST", "ADDRESS", "STATE", "KEEPS"],
    workers.map(({ id, host, address, state, duties, dirtyBytes = 0, drainBytesPerSecond }) => [
      String(id),
      host,
      address,
      drainBytesPerSecond === undefined
        ? state
        : `${state}, ${bytesText(drainBytesPerSecond)} a second`,
      duties === undefined ? bytesText(dirtyBytes) : dutiesText(duties),
    ]),
  );
  return `${all}${disksText(workers)}`;
}

function dutiesText({ blockFiles, bytes, alone, more }: Duties): string {
  if (blockFiles === 0) return "nothing that is needed: it may be stopped and forgotten";
  const min = more ? "at least " : "";
  const last = alone === 0 ? "" : `, ${countText(alone)} of them alone`;
  return `${min}${countOf(blockFiles, "blockFile")} with ${bytesText(bytes)}${last}`;
}

/** What others have taken over since somebody looks, and how long the rest takes at that pace. */
function wayText(
  { bytes, more }: Duties,
  moved: { readonly bytes: number; readonly tookMs: number },
): string {
  if (moved.bytes === 0) return "";
  const left = more ? "" : `, about ${durationText((moved.tookMs * bytes) / moved.bytes)} to go`;
  return `; ${bytesText(moved.bytes)} taken over${left}`;
}

function aloneText(alone: number): string {
  return `${countOf(alone, "blockFile")} of data that no store has ${alone === 1 ? "is" : "are"} at no other live worker`;
}
