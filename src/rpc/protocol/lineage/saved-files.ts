/**
 * The files that an attempt saves outside the namespace: its checkpoint directory, and the files
 * that it leaves when it fails. Each set is an index and one object per file, beside the attempt's
 * log in the root mount's UFS.
 *
 * Files in the namespace would cost log entries for every save, and would need a hidden owner,
 * quota and lifetime.
 */
import { fieldSince } from "../../../lib/codec/additions.ts";
import {
  boolean,
  bytes,
  type Infer,
  list,
  name,
  optional,
  signed,
  struct,
  text,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import type { ErrorCode } from "../../../lib/errors.ts";
import { method } from "../../tcp/method.ts";
import { lineageId, workerId, writeId } from "../ids.ts";
import { optionalCaller } from "../master/fields.ts";
import { jobIo } from "./job-io.ts";

/**
 * The errors of an attempt that could not read the recorded version of an input. They are not the
 * job's fault, but another attempt may be impossible, so the attempt's files are kept.
 */
export const lostInputCodes: readonly ErrorCode[] = ["Stale", "NotFound", "Lost", "Corrupt"];

/** An entry of a set. */
export const savedEntry = struct({
  /** Relative, without "..". */
  path: name,
  kind: word("file", "directory", "symlink"),
  mode: unsigned(),
  mtimeMs: unsigned(),
  size: unsigned(),
  /** The number of the object with a file's content. Absent if the file is empty. */
  object: optional(unsigned()),
  crc32: unsigned(),
  /** A link's target, which is relative and stays inside the set. */
  target: optional(name),
});
export type SavedEntry = Infer<typeof savedEntry>;

export const savedIndex = struct({
  entries: list(savedEntry),
  /** How many files were left out, at least. */
  omitted: unsigned(),
  /** For a checkpoint: the modules with which it was made, as in `jobRuntime`. */
  modules: fieldSince(18, bytes),
});
export type SavedIndex = Infer<typeof savedIndex>;

/**
 * An attempt that has failed, or has saved a checkpoint. It does not depend on its job's record,
 * which a failed `weir run` deletes.
 */
export const keptAttempt = struct({
  lineage: lineageId,
  epoch: writeId,
  worker: workerId,
  name: optional(text),
  logPath: name,
  /** Equal for attempts with the same definition, code and inputs. Only for resumable jobs. */
  resumeKey: optional(text),
  /** Set for at most one attempt of each `resumeKey`. */
  hasCheckpoint: boolean,
  failure: optional(
    struct({
      error: text,
      exitCode: optional(signed),
      durationMs: unsigned(),
      io: fieldSince(18, jobIo),
    }),
  ),
  /** In milliseconds since 1970. */
  startedWallMs: unsigned(),
  /** The cluster time from which its age counts. */
  keptMs: unsigned(),
});
export type KeptAttempt = Infer<typeof keptAttempt>;

/** Identifies a job without its record, by its owner and the path of its first output. */
export const jobPlace = struct({ uid: unsigned(), isAdmin: boolean, path: name });
export type JobPlace = Infer<typeof jobPlace>;

/** `keptAttempts/<uid>/<path>`: the kept attempts of a job, oldest first. Never empty. */
export const keptAttempts = struct({ place: jobPlace, attempts: list(keptAttempt) });
export type KeptAttempts = Infer<typeof keptAttempts>;

/** The last run of a job, which has failed, and whose version was then removed. */
export const withdrawnRun = struct({
  lineage: lineageId,
  epoch: writeId,
  name: optional(text),
  /** The job's first output. */
  path: name,
  exitCode: optional(signed),
  durationMs: unsigned(),
  startedWallMs: unsigned(),
  /** The job's earlier version, if it has one. */
  remaining: optional(lineageId),
});
export type WithdrawnRun = Infer<typeof withdrawnRun>;

/** Tells a worker what an attempt may save, and where it continues. */
export const savingOrder = struct({
  failureBytes: unsigned(),
  checkpointBytes: unsigned(),
  /** The UFS path of the index of an earlier attempt's checkpoint. */
  resumesFrom: optional(name),
});

export const savedPageBytes = 1024 * 1024;
export const savedPageFields = {
  /** Absent if the object does not exist. */
  bytes: optional(bytes),
  more: boolean,
};

export const savedFileMethods = {
  /** Returns the rows that have attempts of the caller's job with this name, or of this lineage. */
  keptAttempts: method(
    "keptAttempts",
    struct({ name: optional(text), lineage: optional(lineageId), caller: optionalCaller }),
    struct({ jobs: list(keptAttempts) }),
  ),
  /** Lists the newest failures that no job's record shows, newest first. */
  withdrawnRuns: method(
    "withdrawnRuns",
    struct({ caller: optionalCaller }),
    struct({ runs: list(withdrawnRun), more: boolean }),
  ),
  /** Reads `savedPageBytes` of an object of a kept attempt or, without `object`, of its index. */
  readSaved: method(
    "readSaved",
    struct({
      place: jobPlace,
      epoch: writeId,
      set: word("checkpoint", "failure"),
      object: optional(unsigned()),
      offset: unsigned(),
      caller: optionalCaller,
    }),
    struct(savedPageFields),
  ),
  /**
   * Makes a running attempt's checkpoint the one that later attempts find. Without `isKept`, the
   * attempt was replaced or removed, and nothing will read its checkpoint.
   */
  keepCheckpoint: method(
    "keepCheckpoint",
    struct({ lineage: lineageId, epoch: writeId, place: jobPlace }),
    struct({ isKept: boolean }),
  ),
};
