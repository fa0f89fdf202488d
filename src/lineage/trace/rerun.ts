/**
 * Verifies a re-run of a job whose inputs were discovered with strace. If the input data has
 * changed, the job may need files that it did not use before. It is given only the recorded inputs,
 * and many programs silently ignore a missing file. So the re-run is traced too, and fails if it
 * looked for a file that exists in Weir but was not provided.
 */
import { createReadStream } from "node:fs";
import { realpath } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { buffer } from "node:stream/consumers";
import { setImmediate } from "node:timers/promises";
import { WeirError } from "../../lib/errors.ts";
import type { Job } from "../../rpc/protocol/lineage/jobs.ts";
import { pathBelow } from "../sandbox/mount-tree.ts";
import { eventsOf, type FileEvent } from "./strace-log.ts";

/**
 * Trace events to process before yielding to the event loop, so that the worker stays responsive.
 */
const eventsPerYield = 2000;
/**
 * Limits on the strace log. The job can write to that log, and could otherwise make it large enough
 * to exhaust the worker's memory.
 */
const maxLogBytes = 256 * 1024 ** 2;
const maxLogLines = 4_000_000;

/** A traced re-run to verify. Unless noted, paths are Weir namespace paths, decoded as UTF-8. */
export interface Rerun {
  readonly mount: NonNullable<Job["mount"]>;
  /** Host paths: the strace log, and the job's first working directory. */
  readonly log: string;
  readonly startsIn: string;
  /** As for `eventsOf`. */
  readonly aliases: ReadonlyMap<string, string>;
  readonly inputs: ReadonlySet<string>;
  /** All files and directories that the job started with. */
  readonly staged: ReadonlySet<string>;
  /** The job's outputs and the directories that it creates. */
  readonly made: ReadonlySet<string>;
  /** Directory inputs and outputs, each with a final slash. The job sees all of their files. */
  readonly trees: readonly string[];
  readonly existsInNamespace: (path: string) => Promise<boolean>;
}

/** Returns the error for a job whose file accesses differ from the recorded ones. */
export function differsFromRecord(action: string): WeirError {
  const hint =
    "remove its outputs and record it again with weir run --trace, and use --in for files that it checks but never reads";
  return new WeirError("JobFailed", `Cannot use the outputs of the job: it ${action}; ${hint}`);
}

/**
 * Checks the strace log of a re-run for file accesses that the job's record does not cover.
 * @throws WeirError `JobFailed` if the job might have produced other output had it seen all files
 */
export async function verifyRerun(rerun: Rerun): Promise<void> {
  const { mount, inputs, staged, made, trees } = rerun;
  const listed = new Set(mount.trace?.listed);
  const placeholders = new Set(mount.trace?.placeholders);
  const missing = new Set<string>();
  for await (const { kind, path } of eventsOnMount(rerun)) {
    if (placeholders.has(path)) throw differsFromRecord(`used "${path}", which is not an input`);
    const isInTree = () => trees.some((tree) => `${path}/`.startsWith(tree));
    if (kind === "list" && staged.has(path) && !listed.has(path) && !isInTree()) {
      throw differsFromRecord(`listed "${path}", which the recorded run did not`);
    }
    if ((kind === "remove" || kind === "rename") && inputs.has(path)) {
      throw differsFromRecord(`removed or replaced its input "${path}"`);
    }
    if (kind === "fail" && !staged.has(path) && !made.has(path) && !isInTree()) missing.add(path);
  }
  for (const path of missing) {
    if (!(await rerun.existsInNamespace(path))) continue;
    throw differsFromRecord(`looked for "${path}", which exists but is not an input`);
  }
}

async function* eventsOnMount({
  mount: { point },
  log,
  startsIn,
  aliases,
}: Rerun): AsyncGenerator<{ kind: FileEvent["kind"]; path: string }> {
  // The log has paths with symlinks resolved. Resolve only the parent of the mount point, because
  // the mount itself may be dead or missing on this machine.
  const realPoint = join(
    await realpath(dirname(point)).catch(() => dirname(point)),
    basename(point),
  );
  const lines = await linesOf(log);
  let count = 0;
  for (const event of eventsOf(lines, Buffer.from(startsIn).toString("latin1"), aliases)) {
    if (++count % eventsPerYield === 0) await setImmediate();
    for (const bytes of "from" in event ? [event.from, event.path] : [event.path]) {
      const text = Buffer.from(bytes, "latin1").toString();
      const below = pathBelow(point, text) ?? pathBelow(realPoint, text);
      if (below !== undefined) yield { kind: event.kind, path: `/${below}` };
    }
  }
}

async function linesOf(log: string): Promise<string[]> {
  const bytes = await buffer(createReadStream(log, { end: maxLogBytes }));
  const lines = bytes.toString("latin1").split("\n", maxLogLines + 1);
  if (bytes.length <= maxLogBytes && lines.length <= maxLogLines) return lines;
  throw new WeirError(
    "JobFailed",
    "Cannot verify the job: its trace is too large; record it with --in and --out instead of --trace",
  );
}
