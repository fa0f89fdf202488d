/** Chooses the job runner from the worker's settings and the isolation that the host supports. */
import { chmod, lstat, mkdir } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import type { Config } from "../../lib/config/config.ts";
import { WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { readUserFiles, usersOf } from "../../lib/os/user-files.ts";
import {
  type Confinement,
  type JobUser,
  type JobView,
  namespaceTrial,
} from "../../lineage/confinement.ts";
import { JobGroups } from "../../lineage/job-groups.ts";
import { runProcess } from "../../lineage/job-process.ts";
import { LocalRunner } from "../../lineage/local-runner.ts";
import { removeTrees } from "../../lineage/remove-trees.ts";
import type { JobRunner } from "../../lineage/runner.ts";
import { openEngine } from "./engine.ts";

type JobSettings = Pick<
  Config["worker"],
  "jobs" | "jobUser" | "jobPaths" | "jobNetwork" | "jobPrograms" | "jobCgroup" | "engine"
>;

export interface OwnRunner {
  readonly runner: JobRunner;
  /** The owner of job files, if not the worker's user. */
  readonly user: JobUser | undefined;
  readonly limitsJobs: boolean;
}

/** Timeout for the no-op job that tests the runner. */
const testJobMs = 30_000;

/**
 * Creates the job runner. The name of `scratchDir` must be unique to this worker.
 * @throws WeirError `ConfigInvalid` if jobs cannot run as configured
 */
export async function openRunner(
  settings: JobSettings,
  scratchDir: string,
  logger: Logger,
): Promise<OwnRunner> {
  const { jobUser, jobPrograms: programs, jobCgroup } = settings;
  if (!settings.jobs) return { runner: new LocalRunner(), user: undefined, limitsJobs: false };
  if (settings.engine !== undefined) {
    const user = jobUser === undefined ? undefined : await userOf(jobUser);
    if (user !== undefined) await makeScratch(scratchDir);
    return { ...(await openEngine(settings.engine, { scratchDir, user, programs, logger })), user };
  }
  const groups = await JobGroups.open(jobCgroup, basename(scratchDir));
  const limitsJobs = groups.canEnforceLimits;
  if (jobUser === undefined) {
    const runner = new LocalRunner({ groups, confinement: { programs } });
    return { runner, user: undefined, limitsJobs };
  }
  const user = await userOf(jobUser);
  await makeScratch(scratchDir);
  const configured = { paths: settings.jobPaths, network: settings.jobNetwork };
  const view = await usableView({ user, view: configured }, scratchDir, logger);
  const reason = view === undefined ? await runTestJob({ user }, scratchDir) : undefined;
  if (reason !== undefined) throw unusable(jobUser, `a test job failed as that user: ${reason}`);
  const runner = new LocalRunner({ groups, confinement: { user, programs, view } });
  return { runner, user, limitsJobs };
}

/**
 * Creates the scratch directory, which jobs can traverse but not list, regardless of umask.
 * @throws WeirError `ConfigInvalid` if other users could swap paths that root will chown or delete
 */
async function makeScratch(scratchDir: string): Promise<void> {
  const above = dirname(scratchDir);
  await mkdir(above, { recursive: true, mode: 0o711 });
  const { uid, mode } = await lstat(above);
  // This also rejects a symlink, whose mode is 0777.
  if (uid !== 0 || (mode & 0o022) !== 0) {
    throw new WeirError(
      "ConfigInvalid",
      `Cannot use "worker.scratchDir" "${above}" with "worker.jobUser": expected a directory (not a symbolic link) that belongs to root and is writable only by root`,
    );
  }
  await chmod(above, mode | 0o111);
  await mkdir(scratchDir, { recursive: true });
  await chmod(scratchDir, 0o711);
}

/**
 * Tests the sandbox `view` and returns it, or undefined if namespaces are unavailable.
 * @throws WeirError `ConfigInvalid` if the configured paths keep jobs from running
 */
async function usableView(
  { user, view }: { readonly user: JobUser; readonly view: JobView },
  scratchDir: string,
  logger: Logger,
): Promise<JobView | undefined> {
  const viewFailure = await runTestJob({ user, view }, scratchDir);
  if (viewFailure === undefined) return view;
  const limits = { timeoutMs: testJobMs, killGraceMs: 0, tailBytes: 1024, stdout: undefined };
  const { signal } = new AbortController();
  const reason = await failureOf(runProcess(namespaceTrial(view), { ...limits, signal }));
  if (reason === undefined) {
    throw new WeirError(
      "ConfigInvalid",
      `Cannot use "worker.jobPaths" "${view.paths.join(", ")}": a test job failed with only these paths and its own files in "${scratchDir}": ${viewFailure}`,
    );
  }
  logger.warn(
    { reason },
    "no namespaces are available: jobs can see this host's files, processes and network",
  );
  return undefined;
}

async function userOf(jobUser: string | number): Promise<JobUser> {
  if (process.getuid?.() !== 0) {
    throw unusable(jobUser, "the worker must run as root to run jobs as another user");
  }
  const { uidOfName, groups } = usersOf(await readUserFiles());
  const uid = typeof jobUser === "number" ? jobUser : uidOfName.get(jobUser);
  if (uid === undefined) throw unusable(jobUser, "this machine has no such user");
  if (uid === 0) throw unusable(jobUser, "expected an unprivileged user");
  return { uid, gid: groups.get(uid)?.gid ?? uid };
}

function unusable(jobUser: string | number, reason: string): WeirError {
  return new WeirError("ConfigInvalid", `Cannot use "worker.jobUser" "${jobUser}": ${reason}`);
}

/** Runs a no-op job. Returns the reason if it fails. */
async function runTestJob(
  confinement: Confinement,
  scratchDir: string,
): Promise<string | undefined> {
  const root = join(scratchDir, "trial");
  const directory = join(root, "work");
  await mkdir(directory, { recursive: true });
  await chmod(root, 0o711);
  const argv = ["/bin/sh", "-c", "true"];
  const job = { argv, environment: {}, timeoutMs: testJobMs, captureStdout: false };
  const { signal } = new AbortController();
  const runner = new LocalRunner({ confinement });
  const reason = await failureOf(
    runner.run({ job, inputs: [], outputs: [], root, directory, signal }),
  );
  await removeTrees(root);
  return reason;
}

/** Returns the reason why a program failed, or undefined if it succeeded. */
async function failureOf(
  running: Promise<{ readonly exitCode: number; readonly stderrTail: string }>,
): Promise<string | undefined> {
  try {
    const { exitCode, stderrTail } = await running;
    return exitCode === 0 ? undefined : `status ${exitCode}, ${stderrTail.trim()}`;
  } catch (error) {
    return error instanceof Error ? error.message : String(error);
  }
}
