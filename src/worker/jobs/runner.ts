/** Chooses the job runner from the worker's settings and the isolation that the host supports. */
import { chmod, lstat, mkdir, stat } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import type { Config } from "../../lib/config/config.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { readUserFiles, usersOf } from "../../lib/os/user-files.ts";
import type { Confinement } from "../../lineage/sandbox/confinement.ts";
import { JobGroups } from "../../lineage/sandbox/job-groups.ts";
import { treeOf } from "../../lineage/sandbox/mount-tree.ts";
import { detectGpus, GpuPool } from "../../lineage/gpus.ts";
import { LocalRunner } from "../../lineage/local-runner.ts";
import { removeTrees } from "../../lineage/remove-trees.ts";
import type { JobUser, JobRunner } from "../../lineage/runner.ts";
import { openEngine } from "./engine.ts";
import type { JobUsers } from "./job-user.ts";

type JobSettings = Pick<
  Config["worker"],
  | "jobs"
  | "jobSlots"
  | "jobUser"
  | "jobPaths"
  | "jobNetwork"
  | "jobPrograms"
  | "jobCgroup"
  | "jobGpus"
  | "jobGpuControlDevices"
  | "engine"
>;

export interface OwnRunner extends JobUsers {
  readonly runner: JobRunner;
  readonly limitsJobs: boolean;
}

interface RunnerOptions {
  /** A child of `worker.scratchDir` whose name is unique to this worker. */
  readonly scratchDir: string;
  /** Host paths that sandboxed jobs must not see. */
  readonly hidden: readonly string[];
  readonly logger: Logger;
}

/** Timeout and user of the no-op job that tests the sandbox. */
const testJobMs = 30_000;
const nobody = { uid: 65_534, gid: 65_534 };
const notRoot = "it does not run as root";

/**
 * Creates the job runner, and finds out whether it can isolate ordinary users' jobs.
 * @throws WeirError `ConfigInvalid` if jobs cannot run as configured
 */
export async function openRunner(
  settings: JobSettings,
  { scratchDir, hidden, logger }: RunnerOptions,
): Promise<OwnRunner> {
  const { jobPrograms: programs, engine } = settings;
  if (!settings.jobs) {
    return { runner: new LocalRunner(), limitsJobs: false, isolationProblem: "jobs are disabled" };
  }
  const isRoot = process.getuid?.() === 0;
  const jobUser = settings.jobUser === undefined ? undefined : await userOf(settings.jobUser);
  if (engine !== undefined) {
    if (jobUser !== undefined) await makeScratch(scratchDir, 0o711);
    const opened = await openEngine(engine, { scratchDir, user: jobUser, programs, logger });
    // Only Kubernetes isolates jobs. Under Slurm and Dask, a job can access the node's files and
    // network, including the scheduler.
    const problem = engine.kind === "kubernetes" ? undefined : `${engine.kind} has no sandbox`;
    return { ...opened, jobUser, isolationProblem: isRoot ? problem : notRoot };
  }
  const view = { paths: settings.jobPaths, network: settings.jobNetwork, hidden };
  const isolationProblem = isRoot
    ? await testSandbox({ user: jobUser ?? nobody, view }, scratchDir)
    : notRoot;
  if (isolationProblem !== undefined) {
    if (settings.jobUser !== undefined) throw unusable(settings.jobUser, isolationProblem);
    logger.info({ reason: isolationProblem }, "this worker runs only admins' jobs");
  }
  const groups = await JobGroups.open(settings.jobCgroup, basename(scratchDir));
  const gpus = await openGpus(settings, logger);
  const runner = new LocalRunner({ groups, gpus, confinement: { programs, view } });
  return { runner, jobUser, isolationProblem, limitsJobs: groups.canEnforceLimits };
}

/** A missing device does not keep the worker from starting, because its data may be needed. */
async function openGpus(settings: JobSettings, logger: Logger): Promise<GpuPool> {
  const gpus = [];
  for (const gpu of settings.jobGpus ?? (await detectGpus(process.env["CUDA_VISIBLE_DEVICES"]))) {
    if (await stat(gpu.device).catch(() => undefined)) gpus.push(gpu);
    else logger.warn(gpu, "a GPU in worker.jobGpus has no device node, so jobs do not get it");
  }
  if (gpus.length > 0) logger.info({ gpus, jobSlots: settings.jobSlots }, "jobs can use GPUs");
  return new GpuPool(gpus, settings.jobGpuControlDevices);
}

/**
 * Creates the scratch directory with the mode `ownMode`.
 * @throws WeirError `ConfigInvalid` if a non-root user can write to its parent, and so could
 *   redirect the worker's chown and delete calls with a symbolic link
 */
async function makeScratch(scratchDir: string, ownMode: number): Promise<void> {
  const above = dirname(scratchDir);
  await mkdir(above, { recursive: true, mode: 0o711 });
  const { uid, mode } = await lstat(above);
  // This also rejects a symlink, whose mode is 0777.
  if (uid !== 0 || (mode & 0o022) !== 0) {
    throw new WeirError(
      "ConfigInvalid",
      `Cannot use "worker.scratchDir" "${above}": expected a directory (not a symbolic link) that belongs to root and is writable only by root`,
    );
  }
  await chmod(above, mode | 0o111);
  await mkdir(scratchDir, { recursive: true });
  await chmod(scratchDir, ownMode);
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

/**
 * Runs a no-op job in the sandbox. Returns the reason if it fails.
 * @throws WeirError `ConfigInvalid` as `makeScratch`
 */
async function testSandbox(
  confinement: Confinement,
  scratchDir: string,
): Promise<string | undefined> {
  const failure =
    "a test job failed in the sandbox, which needs namespaces, keyutils and worker.jobPaths";
  const root = join(scratchDir, "trial");
  const directory = join(root, "work");
  const argv = ["/bin/sh", "-c", "true"];
  const job = { argv, environment: {}, timeoutMs: testJobMs, captureStdout: false };
  const { signal } = new AbortController();
  try {
    // A sandbox has its own path to its files. Local accounts must not reach them, because a job
    // could offer them a setuid program.
    await makeScratch(scratchDir, 0o700);
    for (const each of [directory, treeOf(root)]) await mkdir(each, { recursive: true });
    await chmod(root, 0o711);
    const { exitCode, stderrTail } = await new LocalRunner({ confinement })
      .run({ job, inputs: [], outputs: [], root, directory, signal })
      .finally(() => removeTrees(root));
    return exitCode === 0 ? undefined : `${failure}: status ${exitCode}, ${stderrTail.trim()}`;
  } catch (error) {
    if (hasCode(error, "ConfigInvalid")) throw error;
    return `${failure}: ${error instanceof Error ? error.message : String(error)}`;
  }
}
