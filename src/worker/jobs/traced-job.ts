/**
 * Runs a job in a scratch directory that stands in for the Weir mount. The job fails if it writes
 * files other than its recorded outputs, because only those are stored in Weir and the rest would
 * be silently lost.
 */
import { lstat, readdir } from "node:fs/promises";
import { join } from "node:path";
import { hasCode } from "../../lib/errors.ts";
import { startOf } from "../../lineage/attempt-steps.ts";
import { mountAliases } from "../../lineage/code-tree.ts";
import { mountTreeOf } from "../../lineage/sandbox/mount-tree.ts";
import type { JobAttempt, JobFile, JobOutcome, JobRunner } from "../../lineage/runner.ts";
import { differsFromRecord, verifyRerun } from "../../lineage/trace/rerun.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { JobOwner } from "../../rpc/protocol/lineage/jobs.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { inputTime } from "./stage-inputs.ts";
import { requireNoLinks } from "./staging-paths.ts";

/** The default of `client.outageTimeoutMs`, because the lookup may wait for a mount's rate limit. */
const resolveTimeoutMs = 300_000;

export interface JobTreeOptions {
  readonly runner: JobRunner;
  /** Checks whether a path, given as Unicode text, exists in Weir for a job's owner. */
  readonly existsInNamespace: (
    path: string,
    owner: JobOwner,
    signal: AbortSignal,
  ) => Promise<boolean>;
}

/**
 * Runs a job and checks that it changed only its recorded files. `hasChecksums` means that the
 * outputs will be compared with those of an earlier run.
 * @throws WeirError `JobFailed` if the job's files are not the recorded ones; as `JobRunner.run`
 */
export async function runInTree(
  attempt: JobAttempt,
  options: JobTreeOptions & { readonly owner: JobOwner; readonly hasChecksums: boolean },
): Promise<JobOutcome> {
  const { runner, hasChecksums } = options;
  const mount = attempt.job.mount!;
  const { tree } = mountTreeOf(attempt)!;
  const pathsOf = (locations: readonly JobFile[]) =>
    locations.flatMap(({ path, files = [""] }) =>
      files.map((file) => join(path, file).slice(tree.length)),
    );
  const staged = new Set(["/"]);
  for await (const { path } of entriesOf(tree)) staged.add(path);
  const isRerun = mount.trace?.placeholders !== undefined && !hasChecksums;
  const log = join(attempt.root, "strace.log");
  const outcome = await runner.run(isRerun ? { ...attempt, traceLog: log } : attempt);

  const made = new Set([...pathsOf(attempt.outputs), ...(mount.trace?.made ?? [])]);
  // Check the trace even if the job failed. It may reveal a missing input, which explains the
  // failure better than the program's own error does.
  if (isRerun) {
    const [inputs, startsIn] = [new Set(pathsOf(attempt.inputs)), startOf(attempt).directory];
    const exists = (path: string) => options.existsInNamespace(path, options.owner, attempt.signal);
    const declared = [...attempt.inputs, ...attempt.outputs];
    const trees = declared.flatMap(({ path, isDirectory, glob }) =>
      isDirectory === true && glob === undefined ? `${path.slice(tree.length)}/` : [],
    );
    const aliases = await mountAliases(attempt, Buffer.from(mount.point).toString("latin1"));
    const files = { inputs, staged, made, trees, aliases };
    await verifyRerun({ existsInNamespace: exists, mount, log, startsIn, ...files });
  }
  if (outcome.exitCode !== 0) return outcome;
  await requireNoLinks(attempt);
  for await (const { path, isDirectory } of entriesOf(tree, new Set(pathsOf(attempt.outputs)))) {
    if (staged.has(path) || made.has(path) || (isDirectory && !isRerun)) continue;
    throw differsFromRecord(`also made "${path}", which is not a recorded output`);
  }
  for (const path of isRerun ? pathsOf(attempt.inputs) : []) {
    const stat = await lstat(tree + path).catch(() => undefined);
    if (stat?.mtimeMs !== inputTime.getTime())
      throw differsFromRecord(`changed its input "${path}"`);
  }
  return outcome;
}

/**
 * Asks the leader whether a path exists. Uses the permissions of the job's owner, because the
 * result may appear in an error that the owner sees.
 */
export async function existsInNamespace(
  masters: MasterConnection,
  text: string,
  { isAdmin, ...user }: JobOwner,
  signal: AbortSignal,
): Promise<boolean> {
  const path = Buffer.from(text).toString("latin1");
  const request = { path, consistency: "linearizable", follow: false } as const;
  try {
    await masters.as(isAdmin ? "superuser" : user).call(masterApi.resolve, request, {
      deadlineMs: resolveTimeoutMs,
      idempotent: true,
      signal,
    });
    return true;
  } catch (error) {
    if (hasCode(error, "NotFound", "NotDirectory", "NameTooLong", "PermissionDenied")) return false;
    throw error;
  }
}

/** Yields the entries of a tree by their Weir paths, without entering links or `skipped`. */
async function* entriesOf(
  tree: string,
  skipped?: ReadonlySet<string>,
  directory = "",
): AsyncGenerator<{ path: string; isDirectory: boolean }> {
  const entries = await readdir(tree + directory, { withFileTypes: true }).catch(() => {
    throw differsFromRecord(`left "${directory}/", which cannot be listed`);
  });
  for (const entry of entries) {
    const path = `${directory}/${entry.name}`;
    yield { path, isDirectory: entry.isDirectory() };
    if (entry.isDirectory() && skipped?.has(path) !== true) yield* entriesOf(tree, skipped, path);
  }
}
