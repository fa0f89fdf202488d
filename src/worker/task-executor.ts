/** Executes what a leader asks of this worker. Every task ends in a result; none throws. */
import type { BlockClient } from "../blocks/types.ts";
import { toWeirError, WeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";
import { type FileLayout, replacedSource } from "../rpc/namespace.ts";
import { type Task, type TaskResult, type UfsAction, unmountedId } from "../rpc/tasks.ts";
import { UnionFileSystem } from "../ufs/union.ts";
import type { FileEnd, UnderFileSystem } from "../ufs/types.ts";
import { compact, type CompactOptions } from "./compact-task.ts";
import { copyContainer, type CopyOptions } from "./copy-task.ts";
import { type JobOptions, runJob, type RunJobTask } from "./job-task.ts";
import type { UfsMounts } from "./ufs-mounts.ts";
import { deleteStaging, stage } from "./staging-tasks.ts";

export interface TaskOptions extends JobOptions, CompactOptions, CopyOptions {
  readonly client: BlockClient;
  readonly holeBytesOf: (layout: FileLayout, signal: AbortSignal) => Promise<number>;
  readonly mounts: Pick<UfsMounts, "use" | "useOnce">;
  /** Whether jobs may run here, and how many at once. */
  readonly jobs: boolean;
  readonly jobSlots: number;
  readonly logger: Logger;
}

/** An attempt of a task: whether it may go on, and what goes on behind its end. */
export interface Attempt {
  readonly signal: AbortSignal;
  /** Asked before each step on a store that others see; throws when the step must not be taken. */
  readonly permit: () => void;
  readonly outlives: (ended: Promise<unknown>) => void;
}

export class TaskExecutor {
  readonly #options: TaskOptions;
  readonly #waitingJobs: (() => void)[] = [];
  #runningJobs = 0;
  #jobsRun = 0;

  constructor(options: TaskOptions) {
    this.#options = options;
  }

  get jobsRun(): number {
    return this.#jobsRun;
  }

  async execute(task: Task, attempt: Attempt): Promise<TaskResult> {
    try {
      return await this.#execute(task, attempt);
    } catch (thrown) {
      const error = toWeirError(thrown, `Cannot execute "${task.kind}"`);
      this.#options.logger.warn(
        { task: task.kind, taskId: task.taskId, err: error },
        "task failed",
      );
      return { kind: "failed", taskId: task.taskId, code: error.code, message: error.message };
    }
  }

  async #execute(task: Task, going: Attempt): Promise<TaskResult> {
    const { taskId } = task;
    const { signal } = going;
    switch (task.kind) {
      case "listDirectory": {
        const { mounts } = this.#options;
        const list = (ufs: UnderFileSystem) => listIn(ufs, task, signal);
        const listed =
          task.mount.id === unmountedId
            ? await mounts.useOnce(task.mount, list)
            : await list(mounts.use(task.mount));
        return { kind: "listed", taskId, ...listed };
      }
      case "ufsOp": {
        const ufs = this.#options.mounts.use(task.mount);
        if (task.action.kind === "deleteFiles") {
          const files = await deleteFiles(ufs, task.action, going);
          return { kind: "ufsDone", taskId, op: task.op, fingerprint: undefined, files };
        }
        const done = await perform(ufs, task.action, this.#options, going);
        return { kind: "ufsDone", taskId, op: task.op, ...done };
      }
      case "stage":
        return stage(task, this.#options, going);
      case "deleteStaging":
        return deleteStaging(task, this.#options, going);
      case "runJob":
        return this.#runJob(task, signal);
      case "dropContainers": {
        const { store } = this.#options;
        for (const id of task.containers) {
          const container = await store.lookUp(id);
          if (container === undefined || (container.kept && !task.kept)) continue;
          store.drop(container);
        }
        return { kind: "dropped", taskId };
      }
      case "compact":
        return compact(task, this.#options, signal);
      case "copyContainer":
        await copyContainer(task, this.#options, signal);
        return { kind: "copied", taskId };
    }
  }

  async #runJob(task: RunJobTask, signal: AbortSignal): Promise<TaskResult> {
    const { jobs, jobSlots } = this.#options;
    if (!jobs) throw new WeirError("NotSupported", "This worker runs no jobs (worker.jobs)");
    if (this.#runningJobs >= jobSlots) {
      await new Promise<void>((resolve) => this.#waitingJobs.push(resolve));
    } else {
      this.#runningJobs += 1;
    }
    try {
      signal.throwIfAborted();
      this.#jobsRun += 1;
      return await runJob(task, this.#options, signal);
    } finally {
      const next = this.#waitingJobs.shift();
      if (next === undefined) this.#runningJobs -= 1;
      else next();
    }
  }
}

/**
 * The fingerprint that a file has under its new name, if that is another one: the status of a local file has changed with it,
 * and in a union it may have come to another layer, where it is told of only if it is what was `known` before.
 */
async function afterRename(
  ufs: UnderFileSystem,
  path: string,
  known: string | undefined,
): Promise<string | undefined> {
  if (ufs instanceof UnionFileSystem) {
    return known === undefined ? undefined : await ufs.presentOf(path, known);
  }
  if (!ufs.uri.startsWith("file:")) return undefined;
  const stat = await ufs.stat(path);
  return stat?.kind === "file" ? stat.fingerprint : undefined;
}

/** A page of a directory, or what is known of one name in it. */
async function listIn(
  ufs: UnderFileSystem,
  { path, after, limit, only }: Extract<Task, { kind: "listDirectory" }>,
  signal: AbortSignal,
): Promise<Pick<Extract<TaskResult, { kind: "listed" }>, "entries" | "last" | "only" | "after">> {
  if (only === undefined) return ufs.list(path, { after, limit, signal });
  const stat = await ufs.stat(path === "" ? only : `${path}/${only}`);
  return {
    entries: stat === undefined ? [] : [{ name: only, ...stat }],
    last: false,
    only: true,
  };
}

interface Performed {
  /** Of what was written, if anything was. */
  readonly fingerprint: string | undefined;
  readonly aside?: boolean;
}
const nothing: Performed = { fingerprint: undefined };

type DeleteFiles = Extract<UfsAction, { kind: "deleteFiles" }>;

async function deleteFiles(
  ufs: UnderFileSystem,
  { files }: DeleteFiles,
  going: Attempt,
): Promise<Extract<TaskResult, { kind: "ufsDone" }>["files"]> {
  going.signal.throwIfAborted();
  going.permit();
  const ends = await ufs.deleteFiles(files, going);
  const opsWhere = (fits: (end: FileEnd) => boolean) =>
    files.filter((_, i) => fits(ends[i]!)).map(({ op }) => op);
  const failed = files.flatMap(({ op }, i) => {
    const { error } = ends[i]!;
    return error === undefined ? [] : [{ op, code: error.code, message: error.message }];
  });
  return { aside: opsWhere(({ aside }) => aside), failed };
}

/** Carries out a side effect on a store. */
async function perform(
  ufs: UnderFileSystem,
  action: Exclude<UfsAction, DeleteFiles>,
  { readFile, holeBytesOf }: Pick<TaskOptions, "readFile" | "holeBytesOf">,
  going: Attempt,
): Promise<Performed> {
  going.signal.throwIfAborted();
  going.permit();
  switch (action.kind) {
    case "persist": {
      const { layout, path, mode, uid, gid, mtime } = action;
      const fingerprint = await ufs.write(path, readFile(layout, going.signal), {
        size: layout.status.size,
        attributes: { mode, uid, gid, mtime },
        keeps: replacedSource(layout, path),
        holeBytes: () => holeBytesOf(layout, going.signal),
        ...going,
      });
      return { fingerprint };
    }
    case "forgetReplaced":
      await ufs.forgetReplaced(action.path, action.fingerprint);
      return nothing;
    case "delete": {
      const { path, fingerprint, aside } = action;
      const of = action.of ?? (await kindToDelete(ufs, path));
      if (of !== "file") await ufs.delete(path, { of, ...going });
      else return { ...nothing, ...(await ufs.delete(path, { of, fingerprint, aside, ...going })) };
      return nothing;
    }
    case "rename": {
      const { from, to, aside, fingerprint: known } = action;
      const of = action.of ?? ((await ufs.stat(from))?.kind === "directory" ? "directory" : "file");
      const done = await ufs.rename(from, to, { of, aside, ...going });
      return { fingerprint: await afterRename(ufs, to, known), ...done };
    }
    case "mkdir": {
      const { mode, uid, gid } = action;
      await ufs.mkdir(action.path, { mode, uid, gid }, going);
      return nothing;
    }
    case "symlink":
      await ufs.symlink(action.path, action.target, going);
      return nothing;
    case "migrate": {
      const { path, from, to, keep, fingerprint } = action;
      if (!(ufs instanceof UnionFileSystem)) {
        throw new WeirError(
          "NotSupported",
          `Cannot move "${path}" in ${ufs.uri}: it has no layers`,
        );
      }
      return { fingerprint: await ufs.relocate(path, { from, to, keep, fingerprint, ...going }) };
    }
    case "setAttributes": {
      const { mode, uid, gid, mtime } = action;
      const fingerprint = await ufs.setAttributes(action.path, { mode, uid, gid, mtime }, going);
      return { fingerprint };
    }
  }
}

/** For a master of an earlier version, which does not say what it is. */
async function kindToDelete(ufs: UnderFileSystem, path: string): Promise<"file" | "tree"> {
  return (await ufs.stat(path))?.kind === "directory" ? "tree" : "file";
}
