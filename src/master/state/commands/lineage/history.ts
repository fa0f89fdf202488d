/**
 * Maintains the history of a job. A replaced run passes through up to three stages: its outputs are
 * kept; then it is archived, and its record only describes them; then it is dropped and deleted.
 *
 * Invariants
 * 1. A record has `history.run` exactly while `runs` of its job lists it.
 * 2. A `runTag` row exists for each tag of each run. A run gets a tag only if all its outputs are
 *    kept, so never while it is current. A tagged run keeps its record and outputs.
 * 3. A kept output belongs to a record that is not archived, so it can be recomputed until it is in
 *    the UFS.
 * 4. A superseded record has a `superseded` row unless it is archived and still in the history.
 */
import { assert } from "../../../../lib/assert.ts";
import type { LineageId } from "../../../../lib/ids.ts";
import type { CommandOf } from "../../../../rpc/protocol/commands.ts";
import {
  holderOf,
  holdOf,
  maxHoldsPerRun,
  maxRuns,
  maxTagsPerRun,
  noHistory,
  validateTag,
  type VersionHistory,
} from "../../../../rpc/protocol/lineage/history.ts";
import { type Context, refuse, requireValid } from "../../context/context.ts";
import { jobVersionsKey, runTagKey, supersededKey } from "../../core/keys.ts";
import { type Inode, type Link, presence, storedId } from "../../core/model.ts";
import type { Lineage } from "../../core/records/lineage.ts";
import { inodeOf } from "../../core/queries.ts";
import { lineageOf, producerOf } from "../../core/lineage-queries.ts";
import { hasRoomToRetain } from "../../retention/charges.ts";
import { releaseRetained } from "../removal/release.ts";
import { retain } from "../../namespace/retain.ts";
import { originalOf, provenanceOf } from "../../lineage/experiments.ts";
import { discard } from "./hidden-outputs.ts";
import { releaseInputs } from "../../lineage/input-commands.ts";
import { keepsManifest } from "../../lineage/inputs.ts";
import { jobVersions } from "../../core/output-rows.ts";
import { persistOutput, releaseOutput } from "../../lineage/output-work.ts";
import { originOf, reasonToKeep, versionsOf } from "../../lineage/outputs.ts";
import { patchLineage, requireLineage, requireLive } from "../../lineage/records.ts";
import {
  isBeingCopied,
  isIrreplaceable,
  isKept,
  keptOutputsOf,
  runByTag,
  runsOf,
  tagsOf,
} from "../../lineage/runs.ts";

type Run = NonNullable<VersionHistory["run"]>;

function patchHistory(context: Context, id: LineageId, patch: Partial<VersionHistory>): void {
  const { history = noHistory } = lineageOf(context.state, id)!;
  patchLineage(context, id, { history: { ...history, ...patch } });
}

function patchRun(context: Context, id: LineageId, patch: Partial<Run>): void {
  const run = lineageOf(context.state, id)!.history?.run;
  if (run !== undefined) patchHistory(context, id, { run: { ...run, ...patch } });
}

function setRuns(context: Context, id: LineageId, runs: readonly LineageId[]): void {
  const record = lineageOf(context.state, id)!;
  const versions = { ...versionsOf(context.state, id, record)!, runs };
  context.state.write(jobVersions, jobVersionsKey(originOf(id, record)), versions);
}

/** Returns the fields with which a new version starts. A checkout takes them from its run. */
export function initialHistory(
  context: Context,
  { recipe, reuses, checkout, outputs, tagsReplaced }: CommandOf<"recordLineage">,
  origin: LineageId | undefined,
): Pick<Lineage, "history"> & Partial<Pick<Lineage, "inputs">> {
  if (checkout === undefined) {
    return { history: { ...noHistory, recipe, copies: reuses === true ? "matching" : undefined } };
  }
  const run = requireRun(context, checkout);
  const isSame = ({ path, kind }: (typeof outputs)[number], index: number) =>
    run.outputs[index]?.path === path && run.outputs[index].kind === kind;
  if (originOf(checkout, run) !== origin) {
    refuse("InvalidArgument", `run ${checkout} belongs to another job`);
  }
  if (outputs.length !== run.outputs.length || !outputs.every(isSame)) {
    refuse("InvalidArgument", `the outputs differ from those of run ${checkout}`);
  }
  const history = {
    ...run.history!,
    run: undefined,
    isArchived: undefined,
    isRerun: undefined,
    tagsReplaced,
  };
  const copied = { source: checkout, original: originalOf(context.state, checkout, run) };
  return { inputs: run.inputs, history: { ...history, copies: "checkout", ...copied } };
}

function requireRun(context: Context, id: LineageId): Lineage {
  const record = requireLineage(context, id);
  if (record.committed && record.history?.run !== undefined) return record;
  return refuse("NotFound", `lineage ${id} is not a run: it has not succeeded, or was dropped`);
}

/** Adds the current version to its job's history, and drops the oldest runs beyond `maxRuns`. */
export function addRun(
  context: Context,
  { lineage: id, durationMs, io, metrics }: CommandOf<"commitAttempt">,
): void {
  const { state, wallTime, clusterTimeMs } = context;
  const record = lineageOf(state, id)!;
  if (record.isSuperseded === true) return;
  const earlier = runsOf(state, id, record).filter((each) => each !== id);
  const previous = earlier.at(-1);
  if (
    previous !== undefined &&
    lineageOf(state, previous)!.history!.run!.replacedAtMs === undefined
  )
    patchRun(context, previous, { replacedAtMs: clusterTimeMs });
  const finishedAtMs = Math.max(0, wallTime.sec * 1000 + Math.floor(wallTime.nsec / 1e6));
  const run = { finishedAtMs, durationMs, metrics, tags: [], replacedAtMs: undefined };
  const provenance = provenanceOf(state, record);
  const source = record.history?.source && lineageOf(state, record.history.source);
  // A copy stands in for its original once that has been dropped, so it takes over the times.
  const original = (provenance.original && lineageOf(state, provenance.original)) ?? source;
  const times = original?.history?.run ?? { ...run, io };
  patchHistory(context, id, {
    ...provenance,
    run: {
      ...run,
      finishedAtMs: times.finishedAtMs,
      durationMs: times.durationMs,
      ...(times.io && { io: times.io }),
    },
  });
  // These apply to a copy as much as to the run that made the outputs.
  if (source)
    patchLineage(context, id, { unrecordedCode: source.unrecordedCode, runtime: source.runtime });
  setRuns(context, id, [...earlier, id]);
  if (earlier.length < maxRuns) return;
  const untagged = earlier.filter((each) => tagsOf(lineageOf(state, each)!).length === 0);
  // Copies without outputs go first, so that checkouts do not push experiments out of the history.
  const isSpent = (each: LineageId) => {
    const { isArchived, original } = lineageOf(state, each)!.history!;
    return isArchived === true && original !== undefined && earlier.includes(original);
  };
  const others = untagged.filter((each) => !isIrreplaceable(state, lineageOf(state, each)!));
  const order = [...new Set([...untagged.filter(isSpent), ...others, ...untagged])];
  for (const each of order.slice(0, 1 - maxRuns)) dropRun(context, each);
}

/** Removes a run from the history. If it is superseded, the reaper deletes it with its outputs. */
export function dropRun(context: Context, id: LineageId): void {
  const record = lineageOf(context.state, id)!;
  if (record.history?.run === undefined) return;
  assert(tagsOf(record).length === 0, "a tagged run is never dropped");
  const others = runsOf(context.state, id, record).filter((each) => each !== id);
  setRuns(context, id, others);
  patchHistory(context, id, { run: undefined });
  if (record.isSuperseded === true) context.state.put(supersededKey(id), presence);
}

/** Fails with `NotEmpty` if the run has a tag. */
export function requireUntagged({ state }: Context, id: LineageId): void {
  const [tag] = tagsOf(lineageOf(state, id)!);
  if (tag === undefined) return;
  const name = holderOf(tag) ?? tag;
  const hint = `remove the tag first, with weir lineage tag --delete ${name}`;
  const relation = name === tag ? "is" : "led to the run";
  refuse("NotEmpty", `run ${id} ${relation} tagged "${name}"; ${hint}`);
}

/**
 * Retains `old`, an output that a new run is replacing, and queues its upload. Returns false if it
 * is not to be kept, and the caller must delete it.
 * @param keeps Whether the retention policy or a new tag asks for the outputs to be kept.
 */
export function keepOutput(context: Context, old: Inode, link: Link, keeps: boolean): boolean {
  const producer = producerOf(context.state, old);
  if (!producer || !producer.committed || producer.history?.run === undefined) return false;
  const output = producer.outputs.find(({ inode }) => inode === old.id);
  if (output === undefined || !keeps) return false;
  if (!hasRoomToRetain(context, old, link) || !retain(context, old, link)) return false;
  if (output.kind === "directory") persistOutput(context, output);
  return true;
}

/** Adds or removes a tag. Adding fails with `NotFound` unless all the run's outputs are kept. */
export function tagRun(context: Context, command: CommandOf<"tagRun">): void {
  const { state } = context;
  const { lineage: id, tag, isRemoved } = command;
  const record = requireRun(context, id);
  const hasTag = tagsOf(record).includes(tag);
  if (isRemoved) {
    if (!hasTag) refuse("NotFound", `run ${id} has no tag "${tag}"`);
    state.delete(runTagKey(record.owner, tag));
    patchRun(context, id, { tags: tagsOf(record).filter((each) => each !== tag) });
  } else if (!hasTag) {
    requireFreeTag(context, id, tag);
    const path = unkeptPathOf(context, id);
    if (path !== undefined) {
      refuse(
        "NotFound",
        `"${path}" is not kept in the history; check the run out, and tag the copy`,
      );
    }
    state.write(storedId, runTagKey(record.owner, tag), id);
    patchRun(context, id, { tags: [...tagsOf(record), tag] });
  }
}

/** Fails unless a new version may replace run `id` with a copy, in order to tag that run. */
export function requireTaggableByCopy(
  context: Context,
  id: LineageId | undefined,
  tag: string,
): void {
  if (id === undefined)
    refuse("InvalidArgument", "only a checkout can tag the run that it replaces");
  const record = requireRun(context, id);
  requireLive(id, record);
  requireFreeTag(context, id, tag);
  const { pending } = versionsOf(context.state, id, record)!;
  // The copy abandons the pending version, which is harmless only if that is such a copy too.
  if (pending && lineageOf(context.state, pending)!.history?.tagsReplaced === undefined) {
    const hint = `let it finish, or withdraw it with weir lineage rm ${pending}`;
    refuse("NotEmpty", `the job has a pending update; ${hint}`);
  }
}

/** Tags the run whose outputs a copy has just replaced. A refusal undoes the replacement. */
export function tagReplaced(context: Context, { replaces }: Lineage, tag: string): void {
  const path = unkeptPathOf(context, replaces!);
  if (path !== undefined) {
    const reason =
      "kept data fills its quota, or it was moved, has several hard links or is on another disk";
    refuse("NotEmpty", `"${path}" cannot be kept: ${reason}`);
  }
  tagRun(context, { kind: "tagRun", lineage: replaces!, tag, isRemoved: false });
}

function unkeptPathOf(context: Context, id: LineageId): string | undefined {
  return requireRun(context, id).outputs.find(({ inode }) => {
    const node = inodeOf(context.state, inode);
    return !isKept(node) || node.lineage?.producer !== id;
  })?.path;
}

function requireFreeTag({ state }: Context, id: LineageId, tag: string): void {
  const holder = holderOf(tag);
  const isHold = holder !== undefined && tag === holdOf(holder, id);
  requireValid(validateTag(isHold ? holder : tag));
  const record = lineageOf(state, id)!;
  const tags = tagsOf(record);
  const tagged = runByTag(state, record.owner, tag);
  if (tagged !== undefined) refuse("AlreadyExists", `run ${tagged} is already tagged "${tag}"`);
  const alike = tags.filter((each) => (holderOf(each) !== undefined) === isHold).length;
  if (isHold && alike >= maxHoldsPerRun) {
    refuse("TooLarge", `a run is kept for at most ${maxHoldsPerRun} tags of downstream runs`);
  }
  if (!isHold && alike >= maxTagsPerRun) {
    refuse("TooLarge", `a run has at most ${maxTagsPerRun} tags`);
  }
  const hasTags = (each: LineageId) => tagsOf(lineageOf(state, each)!).length > 0;
  if (tags.length === 0 && runsOf(state, id, record).filter(hasTags).length >= maxRuns) {
    refuse("TooLarge", `a job has at most ${maxRuns} tagged runs`);
  }
}

/**
 * Deletes a run's kept outputs. Files that other jobs read remain available to their recovery, like
 * any deleted input.
 */
export function expireRun(context: Context, { lineage: id }: CommandOf<"expireRun">): void {
  const record = requireLineage(context, id);
  requireUntagged(context, id);
  requireNotCopied(context, id, record);
  for (const node of keptOutputsOf(context.state, record)) releaseRetained(context, node);
}

export function requireNotCopied({ state }: Context, id: LineageId, record: Lineage): void {
  if (isBeingCopied(state, id, record)) refuse("Busy", `a newer version is copying run ${id}`);
}

/** Releases the inputs and outputs of a replaced run that no file depends on. */
export function archiveRun(context: Context, { lineage: id }: CommandOf<"archiveRun">): void {
  const { state } = context;
  const record = requireRun(context, id);
  const isDue = record.isSuperseded === true && record.history?.isArchived !== true;
  if (!isDue || record.running !== undefined || keptOutputsOf(state, record).length > 0) {
    refuse("Stale", `run ${id} cannot be archived now`);
  }
  requireNotCopied(context, id, record);
  const reason = reasonToKeep(state, id, record);
  if (reason !== undefined) refuse("NotEmpty", reason);
  for (const output of record.outputs) releaseOutput(context, id, output);
  const isKept = keepsManifest(record);
  releaseInputs(context, record, { isKept });
  const expansion = isKept ? record.expansion : undefined;
  patchLineage(context, id, { ...discard(context, id, record, "diverged"), expansion });
  patchHistory(context, id, { isArchived: true });
  state.delete(supersededKey(id));
}
