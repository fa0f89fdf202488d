/**
 * Enforces job limits with one cgroup per attempt, under a parent that the worker manages.
 *
 * Source: Documentation/admin-guide/cgroup-v2.rst of Linux.
 */
import { randomUUID } from "node:crypto";
import { mkdir, readdir, readFile, rmdir, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { policies } from "../../lib/retry/policies.ts";
import { withRetries } from "../../lib/retry/retry.ts";
import type { Job } from "../../rpc/protocol/lineage/jobs.ts";

export type JobLimits = Pick<Job, "cpuMillis" | "memoryBytes">;

export function hasLimits({ cpuMillis, memoryBytes }: JobLimits): boolean {
  return (cpuMillis ?? memoryBytes) !== undefined;
}

const controllers = ["cpu", "memory"];
/** Accounting period of `cpu.max`. */
const periodMicros = 100_000;
/** How long to wait for killed processes to leave the cgroup. */
const emptyWaitMs = 2000;

export class JobGroups {
  readonly #prefix: string;
  readonly #setupError: WeirError | undefined;

  private constructor(prefix: string, setupError: WeirError | undefined) {
    this.#prefix = prefix;
    this.#setupError = setupError;
  }

  /**
   * Creates the parent cgroup if possible, and kills jobs left by this worker's previous run.
   * `owner` must be unique among the machine's workers.
   */
  static async open(directory: string, owner: string): Promise<JobGroups> {
    const prefix = join(directory, `${owner}.`);
    try {
      await leaveForSubgroup(dirname(directory));
      await enableControllers(dirname(directory));
      await mkdir(directory).catch(ignoreExisting);
      await enableControllers(directory);
      for (const name of await readdir(directory)) {
        const path = join(directory, name);
        // Ignore a failure to remove an old cgroup, because new jobs get their own.
        if (path.startsWith(prefix))
          await new JobGroup(path, undefined).remove().catch(() => undefined);
      }
      return new JobGroups(prefix, undefined);
    } catch (thrown) {
      return new JobGroups(prefix, toWeirError(thrown, `Cannot use "${directory}"`));
    }
  }

  /** Whether limits can be enforced on this worker. */
  get canEnforceLimits(): boolean {
    return this.#setupError === undefined;
  }

  /** @throws WeirError `NotSupported`, with a hint, if limits cannot be enforced */
  async make({ cpuMillis, memoryBytes }: JobLimits): Promise<JobGroup> {
    if (this.#setupError !== undefined) {
      throw new WeirError(
        "NotSupported",
        `Cannot enforce the job's limits on this worker: ${this.#setupError.message}; expected a worker with a cgroup (version 2) that it may change (worker.jobCgroup), or a job without limits`,
        { cause: this.#setupError },
      );
    }
    const path = this.#prefix + randomUUID();
    await mkdir(path);
    const group = new JobGroup(path, memoryBytes);
    try {
      if (cpuMillis !== undefined) {
        await writeFile(
          join(path, "cpu.max"),
          `${cpuMillis * (periodMicros / 1000)} ${periodMicros}`,
        );
      }
      if (memoryBytes !== undefined) {
        await writeFile(join(path, "memory.max"), String(memoryBytes));
        // Stop the job from exceeding its limit through swap. Kernels without swap lack this file.
        await writeFile(join(path, "memory.swap.max"), "0").catch(ignoreAbsentFile);
        // Kill the whole job on OOM, or the surviving processes could produce partial results.
        await writeFile(join(path, "memory.oom.group"), "1");
      }
    } catch (error) {
      await group.remove();
      throw error;
    }
    return group;
  }
}

/** The cgroup of one job attempt. */
export class JobGroup {
  readonly path: string;
  readonly #memoryBytes: number | undefined;

  constructor(path: string, memoryBytes: number | undefined) {
    this.path = path;
    this.#memoryBytes = memoryBytes;
  }

  /** Returns a message if a process was killed for exceeding a limit. */
  async limitHit(): Promise<string | undefined> {
    if (this.#memoryBytes === undefined) return undefined;
    const events = await readFile(join(this.path, "memory.events"), "utf8");
    if (!/^oom_kill [1-9]/m.test(events)) return undefined;
    return `Ended for using more than ${this.#memoryBytes} bytes of memory, its limit`;
  }

  /** Kills the remaining processes and removes the cgroup. */
  async remove(): Promise<void> {
    // Linux before 5.14 lacks cgroup.kill. The process group has been killed anyway.
    await writeFile(join(this.path, "cgroup.kill"), "1").catch(ignoreAbsentFile);
    const retryIf = (error: unknown) => (error as NodeJS.ErrnoException).code === "EBUSY";
    const options = { timeoutMs: emptyWaitMs, retryIf };
    await withRetries(policies.localPoll, options, () => rmdir(this.path));
  }
}

/**
 * Moves the worker one level down if it is the only process of `group`, because a cgroup with
 * processes cannot pass controllers on. That is the case in a service with `Delegate=yes`.
 * `DelegateSubgroup=` would do the same, but needs systemd 254.
 */
async function leaveForSubgroup(group: string): Promise<void> {
  const processes = await readFile(join(group, "cgroup.procs"), "utf8").catch(() => "");
  if (processes !== `${process.pid}\n`) return;
  await mkdir(join(group, "worker")).catch(ignoreExisting);
  await writeFile(join(group, "worker/cgroup.procs"), String(process.pid));
}

/** Enables the CPU and memory controllers for a cgroup's children. */
async function enableControllers(group: string): Promise<void> {
  const known = await readFile(join(group, "cgroup.controllers"), "utf8").catch(() => undefined);
  if (known === undefined) {
    throw new WeirError("NotSupported", `"${group}" is not a cgroup v2 directory`);
  }
  const missing = controllers.filter((each) => !known.split(/\s+/).includes(each));
  if (missing.length > 0) {
    throw new WeirError(
      "NotSupported",
      `"${group}" lacks required cgroup controllers: ${missing.join(" and ")}`,
    );
  }
  await writeFile(
    join(group, "cgroup.subtree_control"),
    controllers.map((each) => `+${each}`).join(" "),
  );
}

function ignoreExisting(error: unknown): void {
  if (!hasCode(toWeirError(error, "Cannot create a cgroup"), "AlreadyExists")) throw error;
}

/**
 * Ignores the error from writing a cgroup control file that this kernel lacks. That error is EACCES
 * rather than ENOENT, because the write tries to create the file.
 */
function ignoreAbsentFile(error: unknown): void {
  if (!hasCode(toWeirError(error, "Cannot limit a job"), "PermissionDenied")) throw error;
}
