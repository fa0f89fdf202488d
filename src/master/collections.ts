/**
 * How V8 collects garbage in a master. By itself it shares that among threads, and the event loop waits for all of them: where
 * more threads want to run than there are processors, for those that got none. So a collection of 15 ms stopped a leader for a tenth of
 * a second while a new member got a snapshot on the same machine. Alone it takes a little longer, and never longer than that.
 */
import { setFlagsFromString } from "node:v8";

/** To be called before there is much in the heap. */
export function collectAlone(): void {
  setFlagsFromString("--no-parallel-scavenge");
  // The next collection would wait for the thread that frees the buffers of the last one.
  setFlagsFromString("--no-concurrent-array-buffer-sweeping");
  // Most of what is young are rows that live on, and have to be copied. With a quarter of them at a time, in the place of four fifths,
  // the longest collections take 10 ms instead of 20, and a create a tenth more.
  setFlagsFromString("--minor-gc-task-trigger=25");
  // The last step of a full collection stops the loop too. Rows are small and alike, so new ones fill the gaps that old ones leave, and
  // nothing need be moved. (Marking stays shared: V8 does not survive a change of that while it runs.)
  setFlagsFromString("--no-compact");
  setFlagsFromString("--no-parallel-compaction");
  setFlagsFromString("--no-parallel-pointer-update");
}
