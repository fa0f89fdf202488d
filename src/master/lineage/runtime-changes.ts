/**
 * Compares the image, packages and imported modules of a job's run with those that it would get
 * now. A worker reads the files, because the client or gateway that asks may not have the
 * environment. Nor may a gateway read paths that users choose.
 */
import { hash } from "node:crypto";
import { serialize } from "node:v8";
import { lru } from "../../lib/collections/lru.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { InputChanges } from "../../rpc/protocol/lineage/inputs.ts";
import { pythonOf } from "../../rpc/protocol/lineage/job-python.ts";
import { packageChanges, packagesOf } from "../../rpc/protocol/lineage/job-runtime.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import type { Lineage } from "../state/core/records/lineage.ts";
import { currentOwnerOf } from "../state/lineage/input-commands.ts";
import type { NewTask, TaskDispatcher } from "../workers/task-dispatcher.ts";
import { isCapable, type JobHost } from "./job-scheduler.ts";

export interface RuntimeChangesOptions
  extends Pick<LeaderContext, "reader" | "clock" | "leaderTerm"> {
  readonly run: TaskDispatcher["run"];
  readonly hosts: () => readonly JobHost[];
}

type Question = Extract<NewTask, { kind: keyof typeof timeoutsMs }>;

interface Listing {
  readonly startedMs: number;
  readonly result: Promise<TaskResult | undefined>;
}

/** An environment may be on a file server that hangs, which must not hold up `repro`. */
const timeoutsMs = { listPackages: 10_000, checkModules: 30_000 };
const maxChanges = 20;

export class RuntimeChanges {
  readonly #options: RuntimeChangesOptions;
  /** By worker and task. The jobs of a pipeline share an environment. */
  readonly #listings = lru<string, Listing>(64);

  constructor(options: RuntimeChangesOptions) {
    this.#options = options;
  }

  /**
   * Returns warnings, each of which continues a sentence about the job. A list of packages is used
   * again if it is at most `maxAgeMs` old. Never rejects.
   */
  async of(record: Lineage, maxAgeMs = 0): Promise<string[]> {
    const { job, runtime } = record;
    if (runtime === undefined) return [];
    const host = this.#hostOf(record);
    const image = job.image ?? host?.offer?.defaultImage;
    const hint = "Hint: to run it again, use weir lineage invalidate";
    if (runtime.image !== undefined && image !== undefined && image !== runtime.image) {
      return [`ran in the image "${runtime.image}", but the default is now "${image}". ${hint}`];
    }
    const python = pythonOf(job);
    if (runtime.packages === undefined || python === undefined) return [];
    const where = python.prefix === undefined ? "the system's Python" : `"${python.prefix}"`;
    const owner = currentOwnerOf(this.#options.reader, record);
    const found =
      host && (await this.#ask(host.id, { kind: "listPackages", python, owner }, maxAgeMs));
    if (found?.kind !== "packages") {
      return [`may have other packages now: no worker could list those in ${where}`];
    }
    if (found.packages === undefined) {
      const what = python.prefix === undefined ? where : `the environment ${where}`;
      return [`ran with ${what}, which is missing on worker ${host!.id}`];
    }
    const changes = packageChanges(packagesOf(runtime), packagesOf(found));
    if (changes.length === 0) return [];
    const more = changes.length > maxChanges ? `, and ${changes.length - maxChanges} more` : "";
    const shown = changes.slice(0, maxChanges).join(", ") + more;
    return [`ran before the packages in ${where} changed: ${shown}. ${hint}`];
  }

  /**
   * Returns why the modules that a run imported from its worker make it stale. A run that cannot be
   * checked is stale too. `maxAgeMs` is as in `of`. Never rejects.
   */
  async ofModules(record: Lineage, maxAgeMs = 0): Promise<InputChanges["moduleChanges"]> {
    const { modules } = record.runtime ?? {};
    if (modules === undefined) return undefined;
    const [host, owner] = [this.#hostOf(record), currentOwnerOf(this.#options.reader, record)];
    const task = {
      kind: "checkModules",
      modules,
      prefix: pythonOf(record.job)?.prefix,
      owner,
    } as const;
    const found = host && (await this.#ask(host.id, task, maxAgeMs));
    if (found?.kind !== "modulesChecked")
      return [{ message: "no worker could check the modules that it imported", path: undefined }];
    if (!found.isComplete) {
      const message =
        "its imports cannot be checked; install large packages without -e, use python -I, -E or -S only at the start of the command, and keep $PYTHONPATH in a new PYTHONPATH";
      return [{ message, path: undefined }];
    }
    if (found.changed.length === 0) return undefined;
    return found.changed.map((path) => ({ message: `changed code "${path}"`, path }));
  }

  /** Prefers the worker that has run the job. */
  #hostOf({ job, owner, attempts }: Lineage): JobHost | undefined {
    const needs = { job, needsIsolation: !owner.isAdmin };
    const hosts = this.#options.hosts().filter((each) => isCapable(each, needs));
    return hosts.find(({ id }) => id === attempts.at(-1)?.worker) ?? hosts[0];
  }

  #ask(worker: WorkerId, task: Question, maxAgeMs: number): Listing["result"] {
    const { clock, leaderTerm, run } = this.#options;
    const key = hash("sha256", serialize([worker, task]));
    const startedMs = clock.monotonicMs();
    const known = this.#listings.get(key);
    if (known !== undefined && startedMs - known.startedMs < maxAgeMs) return known.result;
    const timeout = new AbortController();
    const cancelTimer = clock.after(timeoutsMs[task.kind], () => timeout.abort());
    const signal = AbortSignal.any([timeout.signal, leaderTerm.signal]);
    const result = run(task, { only: worker, urgent: true }, signal)
      .catch(() => undefined)
      .finally(cancelTimer);
    this.#listings.set(key, { startedMs, result });
    return result;
  }
}
