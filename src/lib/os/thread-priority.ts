/**
 * Threads that work in the background give way to the event loop. Linux shares a processor equally among the threads that want it: with
 * four that mark V8's heap, one that compacts LevelDB and one that reads a snapshot, a turn of 15 ms took 60 on two processors.
 *
 * On Linux each thread has a nice value of its own, which it hands on to those that it starts, and which anybody may raise
 * (setpriority(2)). Elsewhere it is the process's, and nothing is done.
 */
import { readdir } from "node:fs/promises";
import { constants, getPriority, setPriority } from "node:os";

/** A third of the share of the event loop. With much less, they would not get to give back the locks that it waits for. */
const lowerBy = 5;

/**
 * Lowers all threads that there are besides the event loop's: those of V8, and libuv's pool, with what it starts later. To be called once,
 * by the main thread; threads that this one starts afterwards are its equals.
 */
export async function lowerHelpers(): Promise<void> {
  if (process.platform !== "linux") return;
  // The pool reads this, so it is there.
  const threads = await readdir("/proc/self/task").catch(() => []);
  for (const thread of threads.map(Number)) if (thread !== process.pid) lower(thread);
}

/** Lowers the thread that calls it, which is not to be the main one. */
export function lowerThisThread(): void {
  if (process.platform === "linux") lower(0);
}

function lower(thread: number): void {
  try {
    setPriority(thread, Math.min(getPriority(thread) + lowerBy, constants.priority.PRIORITY_LOW));
  } catch {
    // It has ended, or a filter of system calls forbids this: all works without it.
  }
}
