/** Bugs that the checkers of the soak's tight profile must detect. Independent ones share a run. */
import type { Bug } from "../../test/mutation/mutant.ts";
import type { Checker } from "../soak/tight/checkers.ts";

export interface SoakBug extends Bug {
  readonly checker: Checker;
  /** Matches the checker's finding, and tells this bug from the others of its run. */
  readonly shows: RegExp;
}

export interface SoakRun {
  readonly phases: string;
  readonly time: string;
  readonly bugs: readonly SoakBug[];
}

export const soakRuns: readonly SoakRun[] = [
  {
    phases: "backlog,turns",
    // An open log may wait for 120 s. Files that are written after that need half a minute to pass
    // through the backlog, and more than 64 of them must overtake the log.
    time: "190s",
    bugs: [
      {
        name: "puts each new version of a file at the end of the queue",
        checker: "progress",
        shows: /live\/(in-place|renamed)/,
        file: "src/master/state/writeback/places.ts",
        find: "return (op.markerDepth === undefined ? op.formerId : op.markerPlace) ?? op.id;",
        replace: "return op.id;",
      },
      {
        name: "keeps a redirected log as a draft until it is closed",
        checker: "progress",
        shows: /redirected\.log/,
        file: "src/client/write/draft.ts",
        find: "&& isSmall) this.#onLog();",
        replace: "&& false) this.#onLog();",
      },
      {
        name: "does not know _SUCCESS as a commit marker",
        checker: "markers",
        shows: /_SUCCESS/,
        file: "src/lib/commit-markers.ts",
        find: 'name === "_SUCCESS" || ',
        replace: "",
      },
      {
        name: "lets the holder of a write lease ignore its waiters",
        checker: "turns",
        shows: /append/,
        file: "src/master/state/content/lease-queue.ts",
        find: "notes.changes.recalled.push(id);",
        replace: "",
      },
      {
        name: "never deletes the hidden object of an unlinked file",
        checker: "hidden files",
        shows: /unlinked/,
        file: "src/master/state/commands/removal/reap.ts",
        find: "queueUnlinkedDelete(context, inode.mountId, inode.id);",
        replace: ";",
      },
      {
        name: "leaks a descriptor with each task",
        checker: "descriptors",
        shows: /worker/,
        file: "src/worker/tasks/executor.ts",
        find: "return await this.#execute(task, attempt);",
        replace:
          'require("node:fs").openSync("/dev/null"); return await this.#execute(task, attempt);',
      },
      {
        name: "leaks a buffer with each task",
        checker: "memory",
        shows: /heap.* worker/,
        file: "src/worker/tasks/executor.ts",
        find: "async execute(task: Task, attempt: Attempt): Promise<TaskResult> {",
        replace:
          "async execute(task, attempt) { (globalThis.kept ??= []).push(Buffer.alloc(2 ** 18));",
      },
      {
        name: "searches the UFS for abandoned files without a pause",
        checker: "idle requests",
        shows: /weir-tmp-/,
        file: "src/master/gc/leftover-sweeper.ts",
        find: "const { clock, leaderTerm, leftoverAgeMs } = this.#options;\n    await sleepOn(clock, Math.min(",
        replace:
          "const { clock, leaderTerm } = this.#options, leftoverAgeMs = 2000;\n await sleepOn(clock, Math.min(",
      },
      {
        name: "proposes to reclaim garbage although there is none",
        checker: "idle entries",
        shows: /./,
        file: "src/master/gc/reaper.ts",
        find: "if (before < 0) return false;",
        replace:
          'if (before < 0) return false; await this.#propose([{ kind: "reapGarbage", keys: [] }]);',
      },
      {
        name: "logs each round of the check of pins",
        checker: "idle logs",
        shows: /checked pins/,
        file: "src/worker/maintenance/pins.ts",
        find: "await this.round(signal);",
        replace: 'await this.round(signal); this.#options.logger.info({}, "checked pins");',
      },
    ],
  },
  {
    phases: "refusal,disks,pins",
    time: "30s",
    bugs: [
      {
        name: "does not say what a persist waits for",
        checker: "reasons",
        shows: /persist, on a full UFS/,
        file: "src/cli/progress/tasks.ts",
        find: "progress.waitsFor(await client.writeback.waitsFor(path))",
        replace: "undefined",
      },
      {
        name: "retries a refused upload without a backoff",
        checker: "retries",
        shows: /./,
        file: "src/master/writeback/attempts/outcomes.ts",
        find: "if (attempts >= stuckAttempts && isRefusedByStore(pending))",
        replace: `if (isRefusedByStore(pending))
          pending.pause = { reason: "backoff", untilMs: clock.monotonicMs() + 100 };
        else if (false)`,
      },
      {
        name: "logs every repetition of an error",
        checker: "log bytes",
        shows: /./,
        file: "src/lib/logs/repeats.ts",
        find: "const linesInFull = 10;",
        replace: "const linesInFull = Infinity;",
      },
      {
        name: "asks about every cached file in each round",
        checker: "idle calls",
        shows: /pinned/,
        file: "src/worker/maintenance/pins.ts",
        find: "this.#isSweepDue ||= hasGap;",
        replace: "this.#isSweepDue = true;",
      },
    ],
  },
  {
    phases: "disks,pins",
    time: "20s",
    bugs: [
      {
        name: "reports a file as persisted once its upload is queued",
        checker: "outcomes",
        shows: /succeeded without/,
        file: "src/cli/commands/policy/load-free-persist.ts",
        find: "client.replicas.persist(at, { wait })",
        replace: "client.replicas.persist(at, { wait: false })",
      },
      {
        name: "drops the data that it has loaded for a pin, and is asked again",
        checker: "downloads",
        shows: /./,
        file: "src/worker/tasks/replicate-task.ts",
        find: "if (task.ufs !== undefined) await cache(task, task.ufs, options, signal);",
        replace: `if (task.ufs !== undefined) {
          await cache(task, task.ufs, options, signal);
          await options.blockStore.dropCache(({ id }) => id.inode === task.inode);
          throw new WeirError("Unavailable", "Cannot keep a replica");
        }`,
      },
    ],
  },
];
