/**
 * In whose name requests are served. The kernel says user, group and thread; further groups stand in /proc.
 *
 * Invariant: what a thread's groups were is believed for `groupsMs`, and only as long as it has the same user and group.
 */
import { readFileSync } from "node:fs";
import type { Clock } from "../../lib/clock.ts";
import { dropOldest } from "../../lib/collections/drop-oldest.ts";
import type { PosixOperations } from "../operations.ts";
import type { Header } from "./protocol/requests.ts";

const groupsMs = 1000;
const maxThreads = 4096;
const maxCallers = 256;

export class Callers {
  readonly #operations: PosixOperations;
  readonly #clock: Clock;
  readonly #threads = new Map<string, { readonly by: PosixOperations; readonly untilMs: number }>();
  readonly #callers = new Map<string, PosixOperations>();

  constructor(operations: PosixOperations, clock: Clock) {
    this.#operations = operations;
    this.#clock = clock;
  }

  /** The operations in the name of who sent the request. */
  operationsOf({ uid, gid, pid }: Header): PosixOperations {
    const nowMs = this.#clock.monotonicMs();
    const thread = `${pid} ${uid} ${gid}`;
    const known = this.#threads.get(thread);
    if (known !== undefined && nowMs < known.untilMs) return known.by;
    const groups = groupsOf(pid).filter((each) => each !== gid);
    const caller = `${uid} ${gid} ${groups.join()}`;
    const by = this.#callers.get(caller) ?? this.#operations.as({ uid, gid, groups });
    this.#callers.set(caller, by);
    this.#threads.delete(thread);
    this.#threads.set(thread, { by, untilMs: nowMs + groupsMs });
    dropOldest(this.#callers, maxCallers);
    dropOldest(this.#threads, maxThreads);
    return by;
  }
}

/** proc(5): the line `Groups:` of a thread; none of one that cannot be seen from here. */
function groupsOf(pid: number): number[] {
  const line = statusOf(pid)?.match(/^Groups:(.*)$/m)?.[1] ?? "";
  return line
    .split(/\s+/)
    .filter((each) => each !== "")
    .map(Number);
}

/**
 * Whether a thread is being killed: it waits for nothing any more but the answer to its request. Of one that cannot be seen from
 * here it is not known, and a signal alone is no reason to give up.
 */
export function isDying(pid: number): boolean {
  const pending = statusOf(pid)?.match(/^SigPnd:\s*([0-9a-f]+)$/m)?.[1];
  return pending !== undefined && (BigInt(`0x${pending}`) & killBit) !== 0n;
}

/** SIGKILL among pending signals: fatal ones of any kind end in it for each thread. */
const killBit = 1n << 8n;

function statusOf(pid: number): string | undefined {
  try {
    return readFileSync(`/proc/${pid}/status`, "latin1");
  } catch {
    return undefined;
  }
}
