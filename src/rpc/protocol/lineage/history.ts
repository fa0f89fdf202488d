/** Wire types and limits for the history of a job. A run is a version of a job that succeeded. */
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  textMap,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { fieldSince } from "../../../lib/codec/additions.ts";
import { lineageId } from "../ids.ts";
import { jobIo } from "./job-io.ts";

/** A job's history has at most this many runs without a tag, and as many with one. */
export const maxRuns = 100;
/** Below `maxRuns`, so that the owner is warned before the history drops such a run. */
export const maxIrreplaceableRuns = 80;
export const maxTagsPerRun = 16;
/** A run can be upstream of this many tags. */
export const maxHoldsPerRun = 1000;
/** Runs per response. Each may have a long command and many metrics. */
export const pageRuns = 16;
/** Limit on the JSON text of a run's metrics, which every master stores. */
export const maxMetricsBytes = 16 * 1024;

export type Metrics = Readonly<Record<string, number | boolean | string>>;

const run = struct({
  /** Milliseconds since 1970. */
  finishedAtMs: unsigned(),
  durationMs: unsigned(),
  /** `Metrics` as JSON. */
  metrics: optional(text),
  tags: list(text),
  /** The cluster time at which the next run replaced this one. */
  replacedAtMs: optional(unsigned()),
  io: fieldSince(18, jobIo),
});

/** Names a run in a way that outlasts its record, as long as a copy of it is in the history. */
export const runLink = struct({
  /** The first version of its job. */
  job: lineageId,
  run: lineageId,
});
export type RunLink = Infer<typeof runLink>;

/** What a version of a job adds to the job's history. */
export const versionHistory = struct({
  /** A hash of the definition and code. It is compared only with other versions of the same job. */
  recipe: optional(text),
  /** For each declared input, a hash of the paths and contents that the first run read. */
  inputDigests: optional(list(text)),
  /**
   * Whether the first attempt copies the outputs of an earlier run. `matching`: only if one has the
   * same recipe and input digests. `checkout`: unless `isRerun`. Such a version has the inputs of the
   * earlier run, which may be gone, so a read never recomputes it.
   */
  copies: optional(word("matching", "checkout")),
  /** The run whose outputs are or were copied. */
  source: optional(lineageId),
  /** The version that computed those outputs. `source` may be a copy of it, or have equal ones. */
  original: optional(lineageId),
  /** The runs of the owner's jobs whose outputs the original read. Set with `run`. */
  upstream: optional(list(runLink)),
  /** The tag that the commit of this checkout gives to the run that it copies and replaces. */
  tagsReplaced: optional(text),
  /** Set from the first success until the version is dropped from the history. */
  run: optional(run),
  /** The record has released its inputs and outputs, and only describes them. */
  isArchived: optional(boolean),
  /** This checkout runs the job on the inputs of `source`, whose outputs cannot be copied. */
  isRerun: appended(boolean),
});
export type VersionHistory = Infer<typeof versionHistory>;

export const noHistory: VersionHistory = {
  recipe: undefined,
  inputDigests: undefined,
  copies: undefined,
  source: undefined,
  original: undefined,
  upstream: undefined,
  tagsReplaced: undefined,
  run: undefined,
  isArchived: undefined,
};

/** `partial`: some outputs had been removed or modified before the run was replaced. */
const outputState = word("current", "kept", "partial", "gone");

/** A version that computed a result, together with the later versions that only copied it. */
export const runInfo = struct({
  id: lineageId,
  /** The first version of its job. */
  job: lineageId,
  /** The job's present name and first output. */
  name: optional(text),
  path: name,
  argv: list(text),
  /** The values may be secrets. */
  environment: textMap,
  params: textMap,
  /** Has the tags and holds of all `versions`. */
  run,
  /** The best state among `versions`, and at least `kept` if there is a `wholeTwin`. */
  outputs: outputState,
  /** The run itself, and then its copies. */
  versions: list(struct({ id: lineageId, outputs: outputState, tags: list(text) })),
  /** The versions of the job's other runs that gave the same result. */
  twins: list(lineageId),
  /** One of `twins` that still has all its outputs. */
  wholeTwin: optional(lineageId),
  upstream: list(runLink),
});
export type RunInfo = Infer<typeof runInfo>;

/** Returns the hold of `tag` on version `id`: a tag that keeps it as an upstream run. */
export function holdOf(tag: string, id: number): string {
  return `${tag}/${id}`;
}

/** Returns the tag to which a hold belongs, or undefined for a tag that is no hold. */
export function holderOf(tag: string): string | undefined {
  return /^(.*)\/\d+$/.exec(tag)?.[1];
}

/** Returns the reason why a tag is invalid, or undefined if it is valid. */
export function validateTag(tag: string): string | undefined {
  if (/^(?!\d+$)\w[\w.@+-]{0,254}$/.test(tag)) return undefined;
  return "the tag is invalid, expected up to 255 letters, digits and any of _.@+- that are not a number";
}
