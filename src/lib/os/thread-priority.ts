/**
 * Lowers the priority of background threads (GC, LevelDB compaction, snapshots), so that they do
 * not delay the event loop. On Linux each thread has its own nice value, which new threads inherit
 * (setpriority(2)). On other systems this module does nothing.
 */
import { readdir } from "node:fs/promises";
import { constants, getPriority, setPriority } from "node:os";

/**
 * Nice increment that gives a background thread about a third of the main thread's CPU share. A
 * much larger one would stall the main thread whenever it waits for such a thread.
 */
const lowerBy = 5;

/**
 * Lowers the priority of all existing V8 and libuv threads, and thus of any threads that they
 * start. Call once from the main thread. Threads that the main thread starts later keep normal
 * priority.
 */
export async function lowerHelpers(): Promise<void> {
  if (process.platform !== "linux") return;
  // This asynchronous call also ensures that libuv's pool has started.
  const threads = await readdir("/proc/self/task").catch(() => []);
  for (const thread of threads.map(Number)) if (thread !== process.pid) lower(thread);
}

/** Lowers the priority of the calling thread, which must not be the main thread. */
export function lowerThisThread(): void {
  if (process.platform === "linux") lower(0);
}

function lower(thread: number): void {
  try {
    setPriority(thread, Math.min(getPriority(thread) + lowerBy, constants.priority.PRIORITY_LOW));
  } catch {
    // The thread has exited, or seccomp forbids the call. Both are harmless.
  }
}
