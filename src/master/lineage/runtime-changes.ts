/**
 * Compares the image and packages of a job's run with those that it would get now. A worker lists
 * the packages, because the client or gateway that asks may not have the environment.
 */
import { lru } from "../../lib/collections/lru.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { type JobPython, pythonOf } from "../../rpc/protocol/lineage/job-python.ts";
import { packageChanges, packagesOf } from "../../rpc/protocol/lineage/job-runtime.ts";
import type { TaskResult } from "../../rpc/protocol/tasks.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import type { Lineage } from "../state/core/model.ts";
import { currentOwnerOf } from "../state/lineage/input-commands.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import { isCapable, type JobHost } from "./job-scheduler.ts";

export interface RuntimeChangesOptions
  extends Pick<LeaderContext, "reader" | "clock" | "leaderTerm"> {
  readonly run: TaskDispatcher["run"];
  readonly hosts: () => readonly JobHost[];
}

interface Listing {
  readonly startedMs: number;
  readonly result: Promise<TaskResult | undefined>;
}

/** An environment may be on a file server that hangs, which must not hold up `repro`. */
const listTimeoutMs = 10_000;
const maxChanges = 20;

export class RuntimeChanges {
  readonly #options: RuntimeChangesOptions;
  /** By worker, owner and path. The jobs of a pipeline share an environment. */
  readonly #listings = lru<string, Listing>(64);

  constructor(options: RuntimeChangesOptions) {
    this.#options = options;
  }

  /**
   * Returns warnings, each of which continues a sentence about the job. A list of packages is used
   * again if it is at most `maxAgeMs` old. Never rejects.
   */
  async of(record: Lineage, maxAgeMs = 0): Promise<string[]> {
    const { job, owner, runtime, attempts } = record;
    if (runtime === undefined) return [];
    const needs = { job, needsIsolation: !owner.isAdmin };
    const hosts = this.#options.hosts().filter((each) => isCapable(each, needs));
    const host = hosts.find(({ id }) => id === attempts.at(-1)?.worker) ?? hosts[0];
    const image = job.image ?? host?.offer?.defaultImage;
    const hint = "Hint: to run it again, use weir lineage invalidate";
    if (runtime.image !== undefined && image !== undefined && image !== runtime.image) {
      return [`ran in the image "${runtime.image}", but the default is now "${image}". ${hint}`];
    }
    const python = pythonOf(job);
    if (runtime.packages === undefined || python === undefined) return [];
    const place = python.prefix === undefined ? "the system's Python" : `"${python.prefix}"`;
    const found = host && (await this.#list(host.id, { record, python, maxAgeMs }));
    if (found?.kind !== "packages") {
      return [`may have other packages now: no worker could list those in ${place}`];
    }
    if (found.packages === undefined) {
      const what = python.prefix === undefined ? place : `the environment ${place}`;
      return [`ran with ${what}, which is missing on worker ${host!.id}`];
    }
    const changes = packageChanges(packagesOf(runtime), packagesOf(found));
    if (changes.length === 0) return [];
    const more = changes.length > maxChanges ? `, and ${changes.length - maxChanges} more` : "";
    const shown = changes.slice(0, maxChanges).join(", ") + more;
    return [`ran before the packages in ${place} changed: ${shown}. ${hint}`];
  }

  #list(
    worker: WorkerId,
    { record, python, maxAgeMs }: { record: Lineage; python: JobPython; maxAgeMs: number },
  ): Listing["result"] {
    const { reader, clock, leaderTerm, run } = this.#options;
    const owner = currentOwnerOf(reader, record);
    const key = JSON.stringify([worker, owner, python]);
    const startedMs = clock.monotonicMs();
    const known = this.#listings.get(key);
    if (known !== undefined && startedMs - known.startedMs < maxAgeMs) return known.result;
    const timeout = new AbortController();
    const cancelTimer = clock.after(listTimeoutMs, () => timeout.abort());
    const signal = AbortSignal.any([timeout.signal, leaderTerm.signal]);
    const task = { kind: "listPackages", python, owner } as const;
    const result = run(task, { only: worker, urgent: true }, signal)
      .catch(() => undefined)
      .finally(cancelTimer);
    this.#listings.set(key, { startedMs, result });
    return result;
  }
}
