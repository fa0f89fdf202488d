/**
 * Resolves the caller of a request. The kernel supplies the uid, gid and thread id; supplementary
 * groups come from /proc.
 *
 * Invariant: a thread's groups are cached for `groupsMs`, and only for the same uid and gid.
 */
import { readFileSync } from "node:fs";
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { PosixOperations } from "../operations.ts";
import type { Header } from "./protocol/requests.ts";

const groupsMs = 1000;
const maxThreads = 4096;
const maxCallers = 256;

export class Callers {
  readonly #operations: PosixOperations;
  readonly #clock: Clock;
  readonly #threads = lru<string, { readonly by: PosixOperations; readonly untilMs: number }>(
    maxThreads,
  );
  readonly #callers = lru<string, PosixOperations>(maxCallers);

  constructor(operations: PosixOperations, clock: Clock) {
    this.#operations = operations;
    this.#clock = clock;
  }

  /** Returns a file system interface that acts with the uid and groups of the calling process. */
  operationsOf({ uid, gid, pid }: Header): PosixOperations {
    const nowMs = this.#clock.monotonicMs();
    const thread = `${pid} ${uid} ${gid}`;
    const known = this.#threads.get(thread);
    if (known !== undefined && nowMs < known.untilMs) return known.by;
    const groups = groupsOf(pid).filter((each) => each !== gid);
    const caller = `${uid} ${gid} ${groups.join()}`;
    const by = this.#callers.get(caller) ?? this.#operations.as({ uid, gid, groups });
    this.#callers.set(caller, by);
    this.#threads.set(thread, { by, untilMs: nowMs + groupsMs });
    return by;
  }

  /** Returns how long the groups that `operationsOf` has used for a caller stay valid. */
  knownMs({ uid, gid, pid }: Header): number {
    return (this.#threads.peek(`${pid} ${uid} ${gid}`)?.untilMs ?? 0) - this.#clock.monotonicMs();
  }
}

/** Returns the name and id of a thread's process, as in `cp[4711]`, if the thread is visible. */
export function processOf(thread: number): string | undefined {
  const pid = fieldOf(procFileOf(thread, "status"), "Tgid");
  const name = pid && procFileOf(Number(pid), "comm");
  return name && `${Buffer.from(name, "latin1").toString().trimEnd()}[${pid}]`;
}

/** Returns whether a thread belongs to the kernel. False if it is not visible. */
export function isKernelThread(thread: number): boolean {
  // Unlike the field `Kthread`, this works before Linux 6.4. The parent of them all has the id 2.
  const status = procFileOf(thread, "status");
  return fieldOf(status, "PPid") === "2" && fieldOf(status, "VmSize") === undefined;
}

/** Returns whether `fs.protected_hardlinks` is on. True if this process may not read it. */
export function protectsHardLinks(): boolean {
  try {
    return readFileSync("/proc/sys/fs/protected_hardlinks", "latin1").trim() !== "0";
  } catch {
    return true;
  }
}

/** Returns a thread's supplementary groups (proc(5)), or none if the thread is not visible. */
function groupsOf(pid: number): number[] {
  const line = fieldOf(procFileOf(pid, "status"), "Groups") ?? "";
  return line
    .split(/\s+/)
    .filter((each) => each !== "")
    .map(Number);
}

/**
 * The most urgent signal that waits for a thread: one that kills it, or a request to stop that the
 * program handles. Other signals, such as those of timers, children and Go's scheduler, are routine.
 */
export type PendingSignal = "fatal" | "stop" | undefined;

/** Returns undefined if the thread is not visible. */
export function pendingSignalOf(pid: number): PendingSignal {
  const status = procFileOf(pid, "status");
  const maskOf = (name: string) => BigInt(`0x${fieldOf(status, name) ?? "0"}`);
  if ((maskOf("SigPnd") & killBit) !== 0n) return "fatal";
  const pending = (maskOf("SigPnd") | maskOf("ShdPnd")) & ~maskOf("SigBlk");
  return (pending & stopBits) === 0n ? undefined : "stop";
}

/**
 * Returns whether a thread is exiting because a signal has killed its process. The signal is no
 * longer pending then. False if the thread is not visible.
 */
export function isExitingOnSignal(pid: number): boolean {
  // An exiting thread has given up its memory. Check that first: reading `stat` blocks while the
  // process is in execve(2), which may itself be waiting for this mount.
  if (procFileOf(pid, "status")?.includes("\nVmSize:") !== false) return false;
  // Field 52 of proc_pid_stat(5) is the wait status. Field 2, the name, can contain spaces.
  const stat = procFileOf(pid, "stat") ?? "";
  const waitStatus = Number(stat.slice(stat.lastIndexOf(")") + 2).split(" ")[52 - 3]);
  return (waitStatus & 0x7f) !== 0;
}

/** SIGKILL in the pending mask. The kernel sets it on every thread for any fatal signal. */
const killBit = 1n << 8n;
/** SIGINT, SIGQUIT and SIGTERM. */
const stopBits = (1n << 1n) | (1n << 2n) | (1n << 14n);

/**
 * Returns a field of /proc/PID/status. The first line holds a name that the process chooses. The
 * kernel escapes a newline in it, but not a carriage return, after which `^` would also match.
 */
function fieldOf(status: string | undefined, name: string): string | undefined {
  return status?.match(`\n${name}:\t(.*)`)?.[1];
}

function procFileOf(pid: number, name: "comm" | "stat" | "status"): string | undefined {
  try {
    return readFileSync(`/proc/${pid}/${name}`, "latin1");
  } catch {
    return undefined;
  }
}
