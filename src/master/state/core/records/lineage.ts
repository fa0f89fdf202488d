/** Record schemas of recorded jobs. ../model.ts has the invariants. */
import type { LineageId } from "../../../../lib/ids.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
} from "../../../../lib/codec/schema.ts";
import {
  job,
  jobOwner,
  lineageAttempt,
  lineageInput,
  lineageOutput,
  lineageState,
  lineageVersionFields,
  stagedResult,
} from "../../../../rpc/protocol/lineage/jobs.ts";
import { inodeId, workerId, writeId } from "../../../../rpc/protocol/ids.ts";
import { versionHistory } from "../../../../rpc/protocol/lineage/history.ts";
import { jobRuntime } from "../../../../rpc/protocol/lineage/job-runtime.ts";
import { links } from "../model.ts";

/** `lineage/<id>`: a recorded job, with its inputs, outputs and recent runs. */
export const lineage = struct({
  inputs: list(lineageInput),
  outputs: list(lineageOutput),
  job,
  owner: jobOwner,
  /** The name of the ordinary user whose token recorded the job. See `currentOwnerOf`. */
  userName: appended(text),
  state: lineageState,
  /** The attempt in flight, if `state` is `running`. */
  running: optional(
    struct({
      epoch: writeId,
      worker: workerId,
      startedMs: unsigned(),
      logPath: appended(name),
      startedWallMs: appended(unsigned()),
    }),
  ),
  /**
   * Whether the job has run successfully, so that the sizes and hashes of its outputs are known.
   */
  committed: boolean,
  /** The finished attempts, oldest first. With `running`, there are at most eight. */
  attempts: list(lineageAttempt),
  failures: unsigned(),
  /**
   * Summary of the job's input manifest, the paged list of files that its directory and glob inputs
   * select (lineage/inputs.ts).
   */
  expansion: appended(
    struct({
      /** The manifest's id, which is the log position of the command that began it. */
      manifest: unsigned(),
      pages: unsigned(),
      files: unsigned(),
      /** The jobs that produced the files. */
      producers: list(unsigned<LineageId>()),
      isComplete: boolean,
      /** Set once a file has a version id. */
      hasVersions: appended(boolean),
    }),
  ),
  ...lineageVersionFields,
  /** The id of the job's first version. Absent in the first version itself. */
  origin: appended(unsigned<LineageId>()),
  /** The directory entry that was declared for each output. */
  places: appended(links),
  /**
   * The directory that holds the outputs that are not published at their paths yet. It has no
   * parent, so no path leads to it. Absent if there are no such outputs.
   */
  hidden: appended(inodeId),
  /** The outputs that the running attempt has written (staged) in the `hidden` directory so far. */
  staged: appended(stagedResult),
  /** Modules from outside the job's code snapshot whose edits cannot be noticed. At most 10. */
  unrecordedCode: appended(list(text)),
  history: appended(versionHistory),
  /** Selects the checkpoint of a resumable job, as of its last attempt. See `keptAttempt`. */
  resumeKey: appended(text),
  /** The image and packages with which the outputs were first computed. */
  runtime: appended(jobRuntime),
});
export type Lineage = Infer<typeof lineage>;
