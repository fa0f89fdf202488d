/**
 * Control groups that hold jobs to their limits: one for each attempt, below a group that is the worker's to change.
 *
 * Source: Documentation/admin-guide/cgroup-v2.rst of Linux.
 */
import { randomUUID } from "node:crypto";
import { mkdir, readdir, readFile, rmdir, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { hasCode, toWeirError, WeirError } from "../lib/errors.ts";
import type { Job } from "../rpc/protocol/namespace.ts";

export type JobLimits = Pick<Job, "cpuMillis" | "memoryBytes">;

export function hasLimits({ cpuMillis, memoryBytes }: JobLimits): boolean {
  return (cpuMillis ?? memoryBytes) !== undefined;
}

const controllers = ["cpu", "memory"];
/** Of the time within which a group gets its share. */
const periodMicros = 100_000;
/** How long it is waited for the kernel to have taken down what was killed. */
const emptyWaitMs = 2000;
const emptyLookMs = 10;

/** The group of one attempt. */
export interface JobGroup {
  /** Its directory. */
  readonly path: string;
  /** Which limit has ended a process of it, if one did. */
  limitHit(): Promise<string | undefined>;
  /** Ends what is left in it, and takes it away. */
  remove(): Promise<void>;
}

export class JobGroups {
  readonly #prefix: string;
  readonly #validationError: WeirError | undefined;

  private constructor(prefix: string, validationError: WeirError | undefined) {
    this.#prefix = prefix;
    this.#validationError = validationError;
  }

  /**
   * Makes the group above those of attempts, if the kernel and the rights of the worker allow it. `owner` is a name that no other
   * worker of the machine has: what is left of its jobs, since it was killed, ends now.
   */
  static async open(directory: string, owner: string): Promise<JobGroups> {
    const prefix = join(directory, `${owner}.`);
    try {
      await handDown(dirname(directory));
      await mkdir(directory).catch(unlessThere);
      await handDown(directory);
      for (const name of await readdir(directory)) {
        const path = join(directory, name);
        // One that does not go away is in the way of no other.
        if (path.startsWith(prefix))
          await new Group(path, undefined).remove().catch(() => undefined);
      }
      return new JobGroups(prefix, undefined);
    } catch (thrown) {
      return new JobGroups(prefix, toWeirError(thrown, `Cannot use "${directory}"`));
    }
  }

  /** Whether jobs can be held to limits here. */
  get isAble(): boolean {
    return this.#validationError === undefined;
  }

  /** @throws WeirError `NotSupported`, with the reason and the cure, where jobs cannot be held to limits */
  async make({ cpuMillis, memoryBytes }: JobLimits): Promise<JobGroup> {
    if (this.#validationError !== undefined) {
      throw new WeirError(
        "NotSupported",
        `Cannot hold the job to its limits on this worker: ${this.#validationError.message}; wanted a worker with a cgroup (version 2) that it may change (worker.jobCgroup), or a job without limits`,
        { cause: this.#validationError },
      );
    }
    const path = this.#prefix + randomUUID();
    await mkdir(path);
    const group = new Group(path, memoryBytes);
    try {
      if (cpuMillis !== undefined) {
        await writeFile(
          join(path, "cpu.max"),
          `${cpuMillis * (periodMicros / 1000)} ${periodMicros}`,
        );
      }
      if (memoryBytes !== undefined) {
        await writeFile(join(path, "memory.max"), String(memoryBytes));
        // Else the job would go on there; a kernel without swap has no such file.
        await writeFile(join(path, "memory.swap.max"), "0").catch(unlessMissing);
        // A job with some of its processes would go on with half of its work.
        await writeFile(join(path, "memory.oom.group"), "1");
      }
    } catch (error) {
      await group.remove();
      throw error;
    }
    return group;
  }
}

class Group implements JobGroup {
  readonly path: string;
  readonly #memoryBytes: number | undefined;

  constructor(path: string, memoryBytes: number | undefined) {
    this.path = path;
    this.#memoryBytes = memoryBytes;
  }

  async limitHit(): Promise<string | undefined> {
    if (this.#memoryBytes === undefined) return undefined;
    const events = await readFile(join(this.path, "memory.events"), "utf8");
    if (!/^oom_kill [1-9]/m.test(events)) return undefined;
    return `Ended for taking more than ${this.#memoryBytes} bytes of memory, its limit`;
  }

  async remove(): Promise<void> {
    // Kernels before 5.14 do not have it; the process group is gone there all the same.
    await writeFile(join(this.path, "cgroup.kill"), "1").catch(unlessMissing);
    for (let waitedMs = 0; ; waitedMs += emptyLookMs) {
      try {
        await rmdir(this.path);
        return;
      } catch (error) {
        const isBusy = (error as NodeJS.ErrnoException).code === "EBUSY";
        if (!isBusy || waitedMs >= emptyWaitMs) throw error;
      }
      await new Promise((resolve) => setTimeout(resolve, emptyLookMs));
    }
  }
}

/** Has the groups below one be limited. */
async function handDown(group: string): Promise<void> {
  const known = await readFile(join(group, "cgroup.controllers"), "utf8").catch(() => undefined);
  if (known === undefined) {
    throw new WeirError("NotSupported", `"${group}" is no cgroup of version 2`);
  }
  const missing = controllers.filter((each) => !known.split(/\s+/).includes(each));
  if (missing.length > 0) {
    throw new WeirError("NotSupported", `"${group}" does not control ${missing.join(" and ")}`);
  }
  await writeFile(
    join(group, "cgroup.subtree_control"),
    controllers.map((each) => `+${each}`).join(" "),
  );
}

function unlessThere(error: unknown): void {
  if (!hasCode(toWeirError(error, "Cannot make a cgroup"), "AlreadyExists")) throw error;
}

/** Nobody can make a file in a cgroup: who writes to one that is not there is refused. */
function unlessMissing(error: unknown): void {
  if (!hasCode(toWeirError(error, "Cannot limit a job"), "PermissionDenied")) throw error;
}
