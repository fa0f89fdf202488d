/**
 * Lists, compares, tags and checks out the runs of a job, each with the runs that led to it. A run
 * is a version that succeeded, together with the later versions that only copied its outputs.
 */
import pMap from "p-map";
import { pagesOf } from "../../../lib/collections/pages.ts";
import { hasCode, toWeirError, undefinedOn, WeirError } from "../../../lib/errors.ts";
import type { LineageId } from "../../../lib/ids.ts";
import { holderOf, type RunInfo } from "../../../rpc/protocol/lineage/history.ts";
import { forceHint } from "../../../rpc/protocol/lineage/job-outputs.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { LineageInfo } from "../../../rpc/protocol/lineage/jobs.ts";
import { fromText, toText } from "../../path-names.ts";
import type { Paths } from "../../paths.ts";
import { definitionOf } from "../incremental-runs/definition.ts";
import { plainPath } from "../incremental-runs/producers.ts";
import { jobsTimeoutMs, type Lineages } from "../lineages.ts";
import { compareRuns, type RunDifferences } from "./diff.ts";
import { type TagOptions, Tags } from "./tags.ts";
import { labelOf, trace, type TracedRun } from "./upstream.ts";

/** The id or tag of a run, or else the name or output path of a job, for its current run. */
export type RunReference = number | string;

export interface CheckoutOptions {
  /** Replaces files that the job did not produce, or that were modified since. */
  readonly force?: boolean | undefined;
  /** Leaves the upstream jobs as they are. */
  readonly only?: boolean | undefined;
  /** Stops waiting. The present job's checkout continues, and a repeated call does the rest. */
  readonly signal?: AbortSignal | undefined;
  /** Called before the job of a run whose outputs are known to be gone runs again. */
  readonly onRecompute?: ((run: Omit<CheckoutStep, "result">) => void) | undefined;
  /** Called as each run is in place. */
  readonly onStep?: ((step: CheckoutStep) => void) | undefined;
}

export interface CheckoutStep {
  readonly id: LineageId;
  /** The job's name, or else the path of its first output. */
  readonly job: string;
  /** `restored`: its kept outputs were copied. `recomputed`: they were gone, so its job ran again. */
  readonly result: "restored" | "recomputed" | "unchanged";
}

export interface Checkout {
  readonly run: TracedRun;
  /** In dependency order. The last is the run itself. */
  readonly steps: readonly CheckoutStep[];
  /** The ways in which the files still differ from those that led to the run, as Unicode text. */
  readonly warnings: readonly string[];
}

export interface Tagged {
  readonly run: TracedRun;
  /** The upstream runs that are kept with it, in dependency order. */
  readonly kept: readonly RunInfo[];
  readonly warnings: readonly string[];
}

const concurrency = 8;

export class Runs {
  readonly #paths: Paths;
  readonly #lineages: Lineages;
  readonly #tags: Tags;

  constructor(paths: Paths, lineages: Lineages) {
    this.#paths = paths;
    this.#lineages = lineages;
    this.#tags = new Tags({
      paths,
      lineages,
      tagByCopy: (record, tag, signal) => this.#copy(record.id, record, { signal }, tag),
    });
  }

  /** Returns the runs of the job of which `lineage` is a version, newest first. */
  async of(lineage: LineageId): Promise<TracedRun[]> {
    const fetch = (before?: LineageId) =>
      this.#paths.read(masterApi.lineageRuns, { lineage, before });
    const all: RunInfo[] = [];
    for await (const { runs } of pagesOf(fetch, ({ next }) => next)) all.push(...runs);
    return trace(this.#paths, all);
  }

  /**
   * Returns the runs of a job, given as for `resolve`, newest first. The name of a pipeline's
   * `foreach` gives the runs of all its jobs.
   * @throws WeirError `NotFound`
   */
  async ofJob(job: number | string): Promise<TracedRun[]> {
    const id = await this.#find(String(job));
    if (id !== undefined) return this.of(id);
    const names = new Set<string>();
    for await (const { name } of this.#lineages.all())
      if (name?.startsWith(`${job}@`)) names.add(name);
    // An admin's listing has the jobs of all users, but a name selects one's own.
    const found = await pMap(names, (name) => this.#named(name), { concurrency });
    const ids = found.filter((each) => each !== undefined);
    if (ids.length === 0) throw unknownJob(job);
    const runs = await pMap(ids, (each) => this.of(each), { concurrency });
    return runs.flat().sort((a, b) => b.id - a.id);
  }

  /**
   * Converts an id, a job's name or else a tag to the id of a version.
   * @throws WeirError `NotFound` for an unknown name
   */
  async resolve(job: number | string): Promise<LineageId> {
    const id = await this.#find(String(job));
    if (id === undefined) throw unknownJob(job);
    return id;
  }

  async #find(text: string): Promise<LineageId | undefined> {
    return idOf(text) ?? (await this.#named(text)) ?? (await this.#tags.find(text)).lineage;
  }

  async #named(name: string): Promise<LineageId | undefined> {
    return (await this.#paths.read(masterApi.findLineage, { name, outputs: [] })).lineage;
  }

  /**
   * Returns the runs of the job that produces a path, even if the file was removed or modified.
   * @throws WeirError `NotFound` if the caller can see no such job
   */
  async ofPath(path: string): Promise<TracedRun[]> {
    return this.of(await this.#producerOf(path));
  }

  async #producerOf(path: string): Promise<LineageId> {
    const status = await this.#paths.stat(path).catch(undefinedOn("NotFound", "NotDirectory"));
    let id = status?.lineageId;
    if (id !== undefined) return id;
    const isBelow = (output: { path: string }) =>
      `${plainPath(path)}/`.startsWith(`${plainPath(output.path)}/`);
    for await (const job of this.#lineages.all()) if (job.outputs.some(isBelow)) id = job.id;
    if (id !== undefined) return id;
    throw new WeirError(
      "NotFound",
      `Cannot find a job for "${path}": none of your jobs produces it`,
    );
  }

  /**
   * Returns a run. The id of a copy gives the run that it copied.
   * @throws WeirError `NotFound` if there is no such run in a history that the caller may see
   */
  async get(reference: RunReference): Promise<TracedRun> {
    const text = String(reference);
    const isPath = text.startsWith("/");
    let id = isPath ? undefined : (idOf(text) ?? (await this.#tags.find(text)).lineage);
    const isName = id === undefined;
    id ??= await (isPath ? this.#producerOf(fromText(text)) : this.#named(text));
    if (id !== undefined) {
      const { committed, replaces = id } = await this.#lineages.get(id);
      const { job } = await this.#jobOf(id);
      const links = [{ job, run: isName && committed !== true ? replaces : id }];
      const { run } = (await this.#paths.read(masterApi.findRuns, { links })).found[0]!;
      if (run !== undefined) return (await trace(this.#paths, [run]))[0]!;
    }
    const reason = "expected the id or tag of a run, as in weir lineage log, or a job that has run";
    throw new WeirError("NotFound", `Cannot find the run "${fromText(text)}": ${reason}`);
  }

  /**
   * Compares two runs and their upstream runs. Without `to`, compares a run with its job's current
   * one, and the current one with the one that it replaced.
   * @throws WeirError `NotFound`
   */
  async diff(from: RunReference, to?: RunReference): Promise<RunDifferences> {
    const run = await this.get(from);
    let [before, after] = [run, to === undefined ? undefined : await this.get(to)];
    if (after === undefined) {
      const lastUse = ({ versions }: RunInfo) => versions.at(-1)!.id;
      const [current, previous] = (await this.of(run.id)).sort((a, b) => lastUse(b) - lastUse(a));
      if (previous === undefined) {
        throw new WeirError("NotFound", `Cannot compare run ${run.id}: its job has no other run`);
      }
      [before, after] = [current!.id === run.id ? previous : run, current!];
    }
    return compareRuns(before, after, async (lineage) => {
      const { files } = await this.#paths.read(masterApi.lineageCode, { lineage });
      return { ...(await this.#lineages.get(lineage)), files };
    });
  }

  /**
   * Puts the outputs of a run and its upstream runs back at their paths, in dependency order, and
   * makes their definitions those of their jobs. Skips runs that are in place, so a call can be
   * repeated after an interruption. Outputs that are no longer kept are computed again from the
   * recorded inputs. Waits until the outputs are in the UFS.
   * @throws WeirError `NotFound` if outputs cannot be restored; `AlreadyExists` if other content is
   *   in the way
   */
  async checkout(reference: RunReference, options: CheckoutOptions = {}): Promise<Checkout> {
    const run = await this.get(reference);
    const upstream =
      options.only === true ? [] : [...(await this.#standIns(run)), ...run.ancestors];
    const all = [...upstream, run];
    const steps: CheckoutStep[] = [];
    const explained = (at: RunInfo) => (error: unknown) => {
      throw checkoutError(error, { run, at, steps });
    };
    const check = (each: RunInfo) => this.#requireRestorable(each, options).catch(explained(each));
    await pMap(all, check, { concurrency });
    const leftovers: string[] = [];
    for (const each of all) {
      const newest = await this.#newest(each.id).catch(explained(each));
      leftovers.push(...(await this.#leftovers(each, newest).catch(explained(each))));
      const result = await this.#restore(each, newest, options).catch(explained(each));
      steps.push({ id: each.id, job: labelOf(each), result });
      options.onStep?.(steps.at(-1)!);
    }
    const now = await this.get(run.id);
    const warnings = gapsOf(now);
    for (const each of now.ancestors.filter(({ outputs }) => outputs !== "current")) {
      warnings.push(`"${labelOf(each)}" is not at run ${each.id}, which led to run ${run.id}`);
    }
    const inputs = await pMap(all, (each) => this.#changedInputs(each, options), { concurrency });
    return { run: now, steps, warnings: [...warnings, ...leftovers, ...inputs.flat()] };
  }

  /**
   * Returns the runs that a run's tags keep, but that its links no longer reach. A tag may keep a
   * run with the same outputs in place of an upstream run, which can then leave the history.
   */
  async #standIns({ id, run, ancestors, dropped }: TracedRun): Promise<RunInfo[]> {
    const byJob = new Map<LineageId, RunInfo>();
    const tags = dropped.length === 0 ? [] : run.tags.filter((tag) => holderOf(tag) === undefined);
    for (const tag of tags) {
      const { held } = await this.#tags.find(tag, id);
      for (const each of await pMap(held, (version) => this.get(version), { concurrency }))
        byJob.set(each.job, each);
    }
    for (const { job } of ancestors) byJob.delete(job);
    return [...byJob.values()].sort((a, b) => a.id - b.id);
  }

  /** Fails for the reasons that can be known before any job is changed. */
  async #requireRestorable(run: RunInfo, { force, signal }: CheckoutOptions): Promise<void> {
    const record = await this.#lineages.get(run.id);
    // Outputs that were deleted directly in the UFS must not count as being in place.
    const paths = record.outputs.map(({ path }) => path);
    await this.#paths.read(masterApi.syncInputs, { paths }, signal, jobsTimeoutMs);
    await this.#requireOutputsOrRerun(run, record);
    if (force === true) return;
    const whole = run.versions.find(({ outputs }) => outputs === "kept" || outputs === "current");
    const path = await this.#lineages.foreignFile(record, whole?.id ?? run.wholeTwin);
    if (path === undefined) return;
    const reason = `"${path}" was not produced by this job, or was modified since; ${forceHint}`;
    throw new WeirError("AlreadyExists", `Cannot check out run ${run.id}: ${reason}`);
  }

  /** Refuses a run whose outputs are gone only if running it again could not bring them back. */
  async #requireOutputsOrRerun(run: RunInfo, { job }: LineageInfo): Promise<void> {
    if (job.deterministic !== false || run.wholeTwin !== undefined) return;
    for (const { id: lineage, outputs } of run.versions) {
      if (outputs === "kept") return;
      if (outputs !== "current") continue;
      if ((await this.#paths.read(masterApi.outputChanges, { lineage })).count === 0) return;
    }
    const hint = "Hint: to keep those of a run, use weir lineage tag";
    const reason = `its outputs are no longer kept, and its job is not deterministic. ${hint}`;
    throw new WeirError("NotFound", `Cannot check out run ${run.id}: ${reason}`);
  }

  /** Describes the outputs of a job's present run that stay, because `run` has none at their paths. */
  async #leftovers(run: RunInfo, newest: LineageInfo): Promise<string[]> {
    const { id, committed, replaces = id } = newest;
    const { outputs } = committed === true ? newest : await this.#lineages.get(replaces);
    const own = (await this.#lineages.get(run.id)).outputs.map(({ path }) => `${plainPath(path)}/`);
    const found: string[] = [];
    for (const { path } of outputs) {
      if (own.some((each) => `${plainPath(path)}/`.startsWith(each))) continue;
      const absent = undefinedOn("NotFound", "NotDirectory", "PermissionDenied");
      if (await this.#paths.stat(path).catch(absent))
        found.push(`"${toText(path)}" is left from another run of "${labelOf(run)}"`);
    }
    return found;
  }

  /** Checks out one run. */
  async #restore(
    run: RunInfo,
    newest: LineageInfo,
    options: CheckoutOptions,
  ): Promise<CheckoutStep["result"]> {
    const isOwn = (id: LineageId | undefined) => run.versions.some((each) => each.id === id);
    const isCopy = newest.history?.copies === "checkout" && isOwn(newest.history.original);
    if (isCopy && newest.committed !== true && newest.state === "running") {
      await this.#finish(newest.id, options);
    } else if (isOwn(newest.id) && (await this.#isIntact(newest, options))) {
      // An interrupted call may have ended before its copy was in the UFS.
      if (isCopy) await this.#persist(newest.id);
      return "unchanged";
    } else {
      if (run.outputs === "gone" || run.outputs === "partial")
        options.onRecompute?.({ id: run.id, job: labelOf(run) });
      await this.#copy(run.id, newest, options);
    }
    return (await this.#newest(run.id)).history?.isRerun === true ? "recomputed" : "restored";
  }

  /** Describes the inputs that differ from those that a checked-out run read. */
  async #changedInputs(run: RunInfo, { signal }: CheckoutOptions): Promise<string[]> {
    const request = { lineage: (await this.#newest(run.id)).id, maxAgeMs: 0 };
    const found = await this.#paths
      .read(masterApi.inputChanges, request, signal, jobsTimeoutMs)
      // The checkout has succeeded, and `weir repro --dry-run` explains unusable inputs.
      .catch((error: unknown) => (hasCode(error, "Cancelled") ? Promise.reject(error) : undefined));
    const inputs = new Set(found?.changes.map(({ input }) => toText(input)));
    return [...inputs].map(
      (input) => `"${input}" differs from the input that run ${run.id} of "${labelOf(run)}" read`,
    );
  }

  /**
   * Tags a run, which keeps its record and outputs, and those of its upstream runs, until it is
   * untagged. The outputs of a job's current run are ordinary files that anything may change, so a
   * copy takes their place. The tag appears only once all outputs are in the UFS and kept.
   * @throws WeirError `AlreadyExists` if another of the owner's runs has the tag; `NotFound` if an
   *   output is gone or was changed; `NotEmpty` for the current run of a job with a pending update;
   *   `JobFailed` if the outputs cannot be copied or kept
   */
  async tag(reference: RunReference, tag: string, options: TagOptions = {}): Promise<Tagged> {
    const run = await this.get(reference);
    const kept = await this.#tags.add(run, tag, options);
    const warnings = options.only === true ? [] : gapsOf(run);
    return { run: await this.get(run.id), kept, warnings };
  }

  /**
   * Removes a tag, and releases the upstream runs that it keeps. An admin must name the run to
   * remove another user's tag. Returns the run that had the tag or, after an interrupted `tag`, the
   * first upstream run.
   * @throws WeirError `NotFound`
   */
  async untag(tag: string, reference?: RunReference): Promise<TracedRun> {
    const run =
      reference === undefined || reference === tag ? undefined : await this.get(reference);
    const [id] = await this.#tags.remove(tag, run);
    return this.get(id!);
  }

  /**
   * Deletes the copies of a replaced run, so that none of them takes its place when it is deleted.
   * Returns their ids.
   * @throws WeirError `NotEmpty` if the run is tagged, or one of its copies is current
   */
  async removeCopies(id: LineageId): Promise<LineageId[]> {
    const run = await this.get(id).catch(undefinedOn("NotFound"));
    if (run?.id !== id || run.versions.length === 1) return [];
    const [, ...copies] = run.versions;
    const current = copies.find(({ outputs }) => outputs === "current");
    const [tag] = run.run.tags.map((each) => holderOf(each) ?? each);
    const refusal = (reason: string) =>
      new WeirError("NotEmpty", `Cannot remove run ${id}: ${reason}`);
    if (tag !== undefined) {
      throw refusal(`a tag keeps it; remove the tag first, with weir lineage tag --delete ${tag}`);
    }
    if (current !== undefined) {
      throw refusal(`it is current; to remove the whole job, use weir lineage rm ${current.id}`);
    }
    for (const copy of copies.toReversed()) await this.#lineages.delete(copy.id);
    return copies.map((copy) => copy.id);
  }

  /** Returns the newest version of a run's job, which may not have run yet. */
  async #newest(id: LineageId): Promise<LineageInfo> {
    return this.#lineages.get((await this.#jobOf(id)).newest ?? id);
  }

  /** Returns the first and the newest version of a job, without any of its runs. */
  #jobOf(lineage: LineageId) {
    return this.#paths.read(masterApi.lineageRuns, { lineage, before: 0 as LineageId });
  }

  /** Returns whether a version's outputs are at their paths and readable. Recovers lost ones. */
  async #isIntact({ id, committed }: LineageInfo, { signal }: CheckoutOptions): Promise<boolean> {
    if (committed !== true) return false;
    if ((await this.#paths.read(masterApi.outputChanges, { lineage: id })).count > 0) return false;
    const run = await this.#lineages.run(id, signal).catch(undefinedOn("Lost", "JobFailed"));
    return run !== undefined;
  }

  async #copy(
    checkout: LineageId,
    newest: LineageInfo,
    options: CheckoutOptions,
    tagsReplaced?: string,
  ) {
    const { outputs, job } = definitionOf(await this.#lineages.get(checkout));
    // The job keeps its present settings, which do not affect its result.
    const { labels, timeoutMs, attempts, checkpoint, keepRuns, keepMs, partition } = newest.job;
    const settings = { labels, timeoutMs, attempts, checkpoint, keepRuns, keepMs, partition };
    const definition = { inputs: [], outputs, job: { ...job, ...settings }, replaces: newest.id };
    const id = await this.#lineages.record({
      ...definition,
      checkout,
      tagsReplaced,
      force: options.force,
    });
    return this.#finish(id, options);
  }

  async #finish(id: LineageId, { signal }: CheckoutOptions): Promise<void> {
    try {
      await this.#lineages.run(id, signal);
    } catch (error) {
      if (hasCode(error, "Cancelled", "DeadlineExceeded")) throw error;
      const record = await this.#lineages.get(id).catch(() => undefined);
      if (record && record.committed !== true)
        await this.#lineages.delete(id).catch(() => undefined);
      throw error;
    }
    await this.#persist(id);
  }

  /** A copy cannot be recomputed, so it is not safe until it is in the UFS. */
  async #persist(id: LineageId): Promise<void> {
    const { outputs } = await this.#lineages.get(id);
    for (const { path } of outputs) await this.#lineages.checkpoint(path);
  }
}

function idOf(text: string): LineageId | undefined {
  return /^\d{1,15}$/.test(text) ? (Number(text) as LineageId) : undefined;
}

function unknownJob(job: number | string): WeirError {
  const reason = "expected a tag, or the id or name of one of your jobs, as in weir lineage ls";
  return new WeirError("NotFound", `Cannot find lineage "${fromText(String(job))}": ${reason}`);
}

/** Describes the upstream runs that a checkout or tag cannot cover. */
function gapsOf({ id, dropped, shadowed }: TracedRun): string[] {
  return [
    ...dropped.map((each) => `run ${each} led to run ${id}, but is no longer in the history`),
    ...shadowed.map(
      (each) =>
        `run ${each.id} of "${labelOf(each)}" is left out, because another run of that job also led to run ${id}`,
    ),
  ];
}

/** Adds to the error of a checkout where it stopped, and which runs it had restored. */
function checkoutError(
  cause: unknown,
  { run, at, steps }: { run: RunInfo; at: RunInfo; steps: readonly CheckoutStep[] },
): unknown {
  const restored = steps.filter(({ result }) => result !== "unchanged").map(({ id }) => id);
  if (hasCode(cause, "Cancelled") || (at === run && restored.length === 0)) return cause;
  const { code, message, outcome } = toWeirError(cause, "Cannot restore it");
  const where =
    at === run ? "" : ` with its upstream job "${fromText(labelOf(at))}" (--only leaves it out)`;
  const done = restored.length === 0 ? "" : ` after restoring run ${restored.join(", ")}`;
  const reason = message.charAt(0).toLowerCase() + message.slice(1);
  return new WeirError(code, `Cannot check out run ${run.id}${where}${done}: ${reason}`, {
    cause,
    outcome,
  });
}
