/**
 * The RPC methods through which a worker exchanges the files of a running job attempt with the
 * leader. A job may have too many files for one message, so they travel in pages. Every call is
 * idempotent and may be repeated at a new leader. All fail with `Stale` once the attempt has ended.
 */
import {
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { method } from "../transport/method.ts";
import { inodeId, lineageId, writeId } from "./ids.ts";
import { attemptOutput } from "./leader-commands.ts";
import { fileLayout } from "./namespace.ts";

const attempt = { lineage: lineageId, epoch: writeId };

/** A file or directory that a job has created. */
const outputEntry = struct({
  /** Relative to the declared output. Empty if that output is this file. */
  path: name,
  kind: word("file", "directory"),
  size: unsigned(),
  /** Empty for a directory. */
  hash: text,
});
export type OutputEntry = Infer<typeof outputEntry>;

export const jobFileMethods = {
  /** Lists the recorded files of a directory or glob input, by relative path. */
  jobInputs: method(
    "jobInputs",
    struct({ ...attempt, input: unsigned(), after: optional(name) }),
    struct({ files: list(struct({ path: name, layout: fileLayout })), last: boolean }),
  ),
  /** Returns the inode under which to store each entry, or nothing if it need not be stored. */
  beginOutputs: method(
    "beginOutputs",
    struct({ ...attempt, output: unsigned(), differs: boolean, entries: list(outputEntry) }),
    struct({ inodes: list(optional(inodeId)) }),
  ),
  /** Reports that the worker now holds these files. */
  finishOutputs: method(
    "finishOutputs",
    struct({ ...attempt, files: list(attemptOutput) }),
    struct({}),
  ),
};
