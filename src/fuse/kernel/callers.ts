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
}

/** Returns a thread's supplementary groups (proc(5)), or none if the thread is not visible. */
function groupsOf(pid: number): number[] {
  const line = statusOf(pid)?.match(/^Groups:(.*)$/m)?.[1] ?? "";
  return line
    .split(/\s+/)
    .filter((each) => each !== "")
    .map(Number);
}

/** Returns whether a thread has a fatal signal pending; false if the thread is not visible. */
export function isDying(pid: number): boolean {
  const pending = statusOf(pid)?.match(/^SigPnd:\s*([0-9a-f]+)$/m)?.[1];
  return pending !== undefined && (BigInt(`0x${pending}`) & killBit) !== 0n;
}

/** SIGKILL in the pending mask. The kernel sets it on every thread for any fatal signal. */
const killBit = 1n << 8n;

function statusOf(pid: number): string | undefined {
  try {
    return readFileSync(`/proc/${pid}/status`, "latin1");
  } catch {
    return undefined;
  }
}
