/** How jobs run on this worker: by its settings, and as far as its machine lets it keep them to themselves. */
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
  /** Whom the files of a job belong to, if not to the worker. */
  readonly user: JobUser | undefined;
  readonly limitsJobs: boolean;
}

/** How long a program may take that does nothing. */
const trialMs = 30_000;

/**
 * `scratchDir` is where attempts have their directories; its name is this worker's alone.
 * @throws WeirError `ConfigInvalid` where jobs cannot run as the settings say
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
  const limitsJobs = groups.isAble;
  if (jobUser === undefined) {
    const runner = new LocalRunner({ groups, confinement: { programs } });
    return { runner, user: undefined, limitsJobs };
  }
  const user = await userOf(jobUser);
  await makeScratch(scratchDir);
  const wanted = { paths: settings.jobPaths, network: settings.jobNetwork };
  const view = await usableView({ user, view: wanted }, scratchDir, logger);
  const why = view === undefined ? await trial({ user }, scratchDir) : undefined;
  if (why !== undefined) throw unusable(jobUser, `no program runs as that user: ${why}`);
  const runner = new LocalRunner({ groups, confinement: { user, programs, view } });
  return { runner, user, limitsJobs };
}

/**
 * Makes the directory, which jobs have to pass whatever the umask says; they need not know what else is there.
 * @throws WeirError `ConfigInvalid` where others could put something else in the place of what root is about to give away or remove
 */
async function makeScratch(scratchDir: string): Promise<void> {
  const above = dirname(scratchDir);
  await mkdir(above, { recursive: true, mode: 0o711 });
  const { uid, mode } = await lstat(above);
  // A link is of mode 0777.
  if (uid !== 0 || (mode & 0o022) !== 0) {
    throw new WeirError(
      "ConfigInvalid",
      `Cannot use "worker.scratchDir" "${above}" with "worker.jobUser": wanted a directory, and no link to one, that belongs to root and that nobody else can write`,
    );
  }
  await chmod(above, mode | 0o111);
  await mkdir(scratchDir, { recursive: true });
  await chmod(scratchDir, 0o711);
}

/**
 * What jobs can be let see: undefined where the machine gives them no namespaces.
 * @throws WeirError `ConfigInvalid` where it is the settings that keep them from running
 */
async function usableView(
  { user, view }: { readonly user: JobUser; readonly view: JobView },
  scratchDir: string,
  logger: Logger,
): Promise<JobView | undefined> {
  const whyNoView = await trial({ user, view }, scratchDir);
  if (whyNoView === undefined) return view;
  const limits = { timeoutMs: trialMs, killGraceMs: 0, tailBytes: 1024, stdout: undefined };
  const { signal } = new AbortController();
  const reason = await whyNot(runProcess(namespaceTrial(view), { ...limits, signal }));
  if (reason === undefined) {
    throw new WeirError(
      "ConfigInvalid",
      `Cannot use "worker.jobPaths" "${view.paths.join(", ")}": nothing runs where jobs see these and their own files below "${scratchDir}": ${whyNoView}`,
    );
  }
  logger.warn(
    { reason },
    "jobs see the files and processes of this machine, and its network: it gives them no namespaces",
  );
  return undefined;
}

async function userOf(jobUser: string | number): Promise<JobUser> {
  if (process.getuid?.() !== 0) {
    throw unusable(jobUser, "only a worker that root runs can have jobs run as somebody else");
  }
  const { uidOfName, groups } = usersOf(await readUserFiles());
  const uid = typeof jobUser === "number" ? jobUser : uidOfName.get(jobUser);
  if (uid === undefined) throw unusable(jobUser, "this machine has no such user");
  if (uid === 0) throw unusable(jobUser, "wanted a user without special rights");
  return { uid, gid: groups.get(uid)?.gid ?? uid };
}

function unusable(jobUser: string | number, why: string): WeirError {
  return new WeirError("ConfigInvalid", `Cannot use "worker.jobUser" "${jobUser}": ${why}`);
}

/** Runs a program that does nothing, as a job would run; why it does not work, if so. */
async function trial(confinement: Confinement, scratchDir: string): Promise<string | undefined> {
  const root = join(scratchDir, "trial");
  const directory = join(root, "work");
  await mkdir(directory, { recursive: true });
  await chmod(root, 0o711);
  const argv = ["/bin/sh", "-c", "true"];
  const job = { argv, environment: {}, timeoutMs: trialMs, captureStdout: false };
  const { signal } = new AbortController();
  const runner = new LocalRunner({ confinement });
  const why = await whyNot(runner.run({ job, inputs: [], outputs: [], root, directory, signal }));
  await removeTrees(root);
  return why;
}

/** Why a program did not end well; undefined: it did. */
async function whyNot(
  running: Promise<{ readonly exitCode: number; readonly stderrTail: string }>,
): Promise<string | undefined> {
  try {
    const { exitCode, stderrTail } = await running;
    return exitCode === 0 ? undefined : `status ${exitCode}, ${stderrTail.trim()}`;
  } catch (error) {
    return error instanceof Error ? error.message : String(error);
  }
}
