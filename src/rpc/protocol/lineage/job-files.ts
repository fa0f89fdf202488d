/**
 * The RPC methods through which a worker exchanges the files of a running job attempt with the
 * leader. A job may have too many files for one message, so they travel in pages. Every call is
 * idempotent and may be repeated at a new leader. All fail with `Stale` once the attempt has ended.
 */
import { fieldSince } from "../../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  unsigned,
} from "../../../lib/codec/schema.ts";
import { method } from "../../tcp/method.ts";
import { inodeId, lineageId, writeId } from "../ids.ts";
import { attemptOutput, outputEntry } from "../commands/leader-lineage.ts";
import { fileLayout } from "../types/layouts.ts";
import { pinnedObject } from "./bucket-versions.ts";

const attempt = { lineage: lineageId, epoch: writeId };

export type OutputEntry = Infer<typeof outputEntry>;

const outputPage = {
  /** The index of the declared output. */
  output: unsigned(),
  /**
   * Whether the attempt is a rerun and this output, taken as a whole, differs from the recorded
   * one.
   */
  differs: boolean,
  /** The index of the first entry among all entries of the output, which are sorted by path. */
  from: unsigned(),
  entries: list(outputEntry),
};
export type OutputPage = Infer<ReturnType<typeof struct<typeof outputPage>>>;

/**
 * An absolute path that the input with index `input` selects. A file has a layout, or else a version
 * in a bucket. An empty directory has neither.
 */
const inputLayout = struct({
  input: unsigned(),
  path: name,
  layout: optional(fileLayout),
  pinned: appended(pinnedObject),
  mode: appended(unsigned()),
  /** As in `inputFile`. */
  linkedPath: fieldSince(18, name),
});
export type InputLayout = Infer<typeof inputLayout>;

/** An entry of an earlier run's output. A file has a layout, and a symbolic link a target. */
const sourceFile = struct({
  /** As in `outputEntry`. */
  path: name,
  layout: optional(fileLayout),
  target: optional(name),
});
export type SourceFile = Infer<typeof sourceFile>;

export type StoredFile = Infer<typeof attemptOutput>;

export const jobFileMethods = {
  /** Locates the recorded input files. Those of directory and glob inputs begin at page 1. */
  jobInputs: method(
    "jobInputs",
    struct({ ...attempt, page: unsigned() }),
    struct({ files: list(inputLayout), last: boolean }),
  ),
  /** Lists the entries of an output that the attempt copies from an earlier run, parents first. */
  sourceFiles: method(
    "sourceFiles",
    struct({ ...attempt, output: unsigned(), from: unsigned() }),
    struct({ files: list(sourceFile), last: boolean }),
  ),
  /** Returns the inode under which to store each entry, or nothing if it need not be stored. */
  beginOutputs: method(
    "beginOutputs",
    struct({ ...attempt, ...outputPage }),
    struct({ inodes: list(optional(inodeId)) }),
  ),
  /** Reports that the worker now holds these files. `durationMs` is the job's run time. */
  finishOutputs: method(
    "finishOutputs",
    struct({ ...attempt, files: list(attemptOutput), durationMs: unsigned() }),
    struct({}),
  ),
};
