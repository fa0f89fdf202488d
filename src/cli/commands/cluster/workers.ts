/** `weir workers`: lists workers and removes them from the cluster without losing data. */
import type { Command } from "commander";
import { workerOf } from "../../../api/cluster.ts";
import type { Worker } from "../../../api/schemas/cluster.ts";
import type { WeirClient } from "../../../client/client.ts";
import type { Unpersisted } from "../../../client/admin/replicas.ts";
import { findNamedWorker, forgetWorker, soleReplicaText } from "../../../client/admin/workers.ts";
import { sleep } from "../../../lib/clock.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { WorkerInfo } from "../../../rpc/protocol/types/workers.ts";
import { withPaths } from "../../attempt.ts";
import {
  type CliContext,
  type CommonOptions,
  commandsBelow,
  withClient,
  addGroup,
} from "../../context.ts";
import { disksText, unclaimedText } from "../../format/disks-text.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { printResult, countOf, countText, table } from "../../format/output.ts";
import { limitOption } from "../policy/load-free-persist.ts";
import { type Progress, withProgress } from "../../progress/progress.ts";
import { explainingWriteback } from "../../progress/tasks.ts";
import { exportUnclaimed } from "../../../client/admin/unclaimed-data.ts";
import { workerApi } from "../../../rpc/protocol/worker-api.ts";

/**
 * Minimum delay between polls of a drain's progress. The delay is longer when polls are slow, so
 * that at most 10% of the time is spent polling.
 */
const pollMs = 500;
/** The worker responds once the files are deleted, and there may be millions. */
const discardTimeoutMs = 600_000;

const unclaimedHelp = `
After a restore, workers keep the unpersisted data that was written since the backup. They also keep
the data of an fsync that a power loss has interrupted. It has no paths any more.
Restore a newer backup to get it back with its paths, or export it: each file
INODE.WRITE then has the bytes that one program wrote to one file, in the order of writing.
Discarding it cannot be undone.`;

interface DrainOptions extends CommonOptions {
  readonly background?: true;
  readonly cancel?: true;
  /** Maximum rate at which data is moved off the worker, in bytes per second. */
  readonly limit?: number;
}

export function registerWorkers(program: Command, context: CliContext): void {
  const workers = addGroup(program, "workers", "List, drain and remove workers", ["ls", "drain 3"]);
  workers.addHelpText(
    "after",
    "\nName a worker by its id, its address, or its host if no other worker runs there.",
  );
  const command = commandsBelow(workers);

  command("ls", "List workers and their unpersisted data", [
    "ls",
    "ls --json | jq '.[] | select(.state == \"lost\")'",
  ]).action((options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const all = await client.replicas.workers({ countsDeleted: true });
      const shown = await Promise.all(all.map((each) => rowOf(client, each)));
      printResult(output, shown, () => workersText(shown) + disksText(all));
    }),
  );

  command("drain <name>", "Move unpersisted data off a worker, and wait until it is safe to stop", [
    "drain 3",
    "drain 10.0.0.3:19997 --limit 50MB --background",
    "drain 3 --cancel",
  ])
    .option(...limitOption)
    .option("--background", "Do not wait; weir workers ls shows the progress")
    .option("--cancel", "Cancel the drain and return the worker to service")
    .action((name: string, options: DrainOptions) =>
      withPaths(context, options, ["drain", name], async (client, output) => {
        const { id } = findNamedWorker(name, await client.replicas.workers());
        const end = options.cancel === true;
        await client.replicas.drain(id, { end, bytesPerSecond: options.limit });
        const isWaitedFor = options.background !== true && !end;
        const poll = explainingWriteback(client, "/");
        const unpersisted = await (isWaitedFor
          ? withProgress(context, options, { label: "Draining", unit: "bytes", poll }, (progress) =>
              drained(context, client, name, progress),
            )
          : client.replicas.unpersistedOn(id));
        const worker = workerOf(findNamedWorker(String(id), await client.replicas.workers()));
        printResult(output, { ...worker, unpersisted }, () =>
          end
            ? `Worker ${id} is back in service`
            : `Worker ${id} holds ${unpersistedText(unpersisted)}`,
        );
      }),
    );

  command("forget <name>", "Remove a stopped or unreachable worker from the cluster", [
    "forget 3",
    "forget 3 --force",
  ])
    .option("--force", "Accept the loss of unpersisted data that only this worker holds")
    .action((name: string, options: CommonOptions & { force?: true }) =>
      withPaths(context, options, ["forget", name], async (client, output) => {
        const worker = findNamedWorker(name, await client.replicas.workers());
        const lost = await forgetWorker(client.replicas, worker, { force: options.force === true });
        printResult(output, { lostBlockFiles: lost }, () => `Worker ${worker.id} is forgotten`);
      }),
    );

  command("export <name> <dir>", "Save a worker's data that the masters do not know", [
    "export 3 rescued",
  ])
    .addHelpText("after", unclaimedHelp)
    .action((name: string, directory: string, options: CommonOptions) =>
      withPaths(context, options, ["export", name], async (client, output) => {
        const worker = findNamedWorker(name, await client.replicas.workers());
        const connection = client.inodes.workers.connection(worker);
        const saved = await exportUnclaimed(connection, directory, context.interruption());
        printResult(output, saved, () => `Saved ${unclaimedText(saved)} in "${directory}"`);
      }),
    );

  command("discard <name>", "Delete a worker's data that the masters do not know", ["discard 3"])
    .addHelpText("after", unclaimedHelp)
    .action((name: string, options: CommonOptions) =>
      withPaths(context, options, ["discard", name], async (client, output) => {
        const worker = findNamedWorker(name, await client.replicas.workers());
        const limits = { deadlineMs: discardTimeoutMs };
        const connection = client.inodes.workers.connection(worker);
        const discarded = await connection.call(workerApi.discardUnclaimed, {}, limits);
        printResult(output, discarded, () => `Discarded ${unclaimedText(discarded)}`);
      }),
    );
}

/**
 * Waits until a worker is drained, printing progress.
 * @throws WeirError `Lost` if the worker is lost while it holds the only replica of some data;
 *   `Cancelled` if the user interrupts the wait
 */
async function drained(
  context: CliContext,
  client: WeirClient,
  name: string,
  progress: Progress,
): Promise<Unpersisted> {
  const interruption = context.interruption();
  for (;;) {
    const beginMs = performance.now();
    const { id, state } = findNamedWorker(name, await client.replicas.workers());
    const unpersisted = await client.replicas.unpersistedOn(id);
    if (unpersisted.blockFiles === 0) return unpersisted;
    if (state === "lost" && unpersisted.soleReplicas > 0) {
      throw new WeirError(
        "Lost",
        `it is lost, and ${soleReplicaText(unpersisted.soleReplicas)}; start it again`,
      );
    }
    if (!unpersisted.more) progress.remaining(unpersisted.bytes);
    progress.update({ detail: `holds ${unpersistedText(unpersisted)}` });
    const restMs = Math.max(pollMs, 9 * (performance.now() - beginMs));
    await sleep(restMs, interruption).catch(() => {
      const hint = "the drain continues; see weir workers ls, or stop it with --cancel";
      throw new WeirError("Cancelled", `Stopped waiting for "${name}": ${hint}`);
    });
  }
}

/** Describes a worker for `workers ls`. Live workers do not list their unpersisted data. */
async function rowOf(client: WeirClient, info: WorkerInfo) {
  const worker = workerOf(info);
  const isLive = worker.state === "live";
  return {
    ...worker,
    unpersisted: isLive ? undefined : await client.replicas.unpersistedOn(info.id),
  };
}

function workersText(workers: readonly Awaited<ReturnType<typeof rowOf>>[]): string {
  const hasZones = workers.some(({ zone }) => zone !== undefined);
  return table(
    ["WORKER", "HOST", ...(hasZones ? ["ZONE"] : []), "ADDRESS", "STATE", "UNPERSISTED"],
    workers.map(({ state, unpersisted, drainBytesPerSecond, ...worker }) => [
      String(worker.id),
      worker.host,
      ...(hasZones ? [worker.zone ?? "-"] : []),
      worker.address,
      drainBytesPerSecond === undefined ? state : `${state}, ${bytesText(drainBytesPerSecond)}/s`,
      unpersisted === undefined ? dirtyText(worker) : unpersistedText(unpersisted),
    ]),
  );
}

function dirtyText({ unpersistedBytes, deletedBytes = 0 }: Omit<Worker, "state">): string {
  const deleted = ` (and ${bytesText(deletedBytes)} of old versions, which expire)`;
  return bytesText(unpersistedBytes) + (deletedBytes > 0 ? deleted : "");
}

function unpersistedText({ blockFiles, bytes, soleReplicas, more }: Unpersisted): string {
  if (blockFiles === 0) return "no needed data: it is safe to stop and forget";
  const prefix = more ? "at least " : "";
  const last = soleReplicas === 0 ? "" : `, ${countText(soleReplicas)} with no other replica`;
  return `${prefix}${countOf(blockFiles, "block file")} with ${bytesText(bytes)}${last}`;
}
