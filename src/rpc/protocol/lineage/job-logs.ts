/** The logs of job attempts, and the RPC methods that read them. Only the leader answers. */
import {
  boolean,
  bytes,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { method } from "../../tcp/method.ts";
import { lineageId, writeId } from "../ids.ts";
import { optionalCaller } from "../master/fields.ts";
import { jobPlace } from "./saved-files.ts";

/** Output of one stream. It ends with a line, unless that line is long or stays unfinished. */
export const logChunk = struct({
  /** Bytes that the attempt had printed before, on both streams. Gaps are dropped output. */
  offset: unsigned(),
  /** When the worker received it, in milliseconds since 1970. */
  timeMs: unsigned(),
  stream: word("stdout", "stderr"),
  bytes,
});
export type LogChunk = Infer<typeof logChunk>;
export type OutputStream = LogChunk["stream"];

export const logPageFields = {
  chunks: list(logChunk),
  /** Whether further chunks can be read now. */
  more: boolean,
};
export type LogPage = Infer<ReturnType<typeof struct<typeof logPageFields>>>;

/** A position among the attempts of a watch. All fields start at 0. */
const watchPosition = struct({
  /** Identifies the leader's list of attempts, which a new leader builds again. */
  list: unsigned(),
  index: unsigned(),
  /** The highest epoch so far, from which to continue in another list. */
  newest: unsigned(),
});
export type WatchPosition = Infer<typeof watchPosition>;

export const jobLogMethods = {
  /** Returns the chunks of an attempt's log from `offset` on, about 128 KiB of them at most. */
  jobLog: method(
    "jobLog",
    struct({
      lineage: lineageId,
      epoch: writeId,
      offset: unsigned(),
      /** Lets a watch read to the end after a failed run has been deleted. */
      watch: optional(text),
      /** Finds the log of a kept attempt, whose lineage may have been deleted. */
      place: optional(jobPlace),
      caller: optionalCaller,
    }),
    struct({
      ...logPageFields,
      /** Whether the attempt had ended before the read. */
      hasEnded: boolean,
      /** The job's name, and the path of its first output. */
      name: optional(text),
      path: name,
    }),
  ),
  /** Lists the attempts for which the caller's `runLineage` calls with this `watch` have waited. */
  watchedAttempts: method(
    "watchedAttempts",
    struct({ watch: text, after: watchPosition, limit: unsigned(), caller: optionalCaller }),
    struct({
      attempts: list(struct({ lineage: lineageId, epoch: writeId })),
      next: watchPosition,
      more: boolean,
    }),
  ),
};
