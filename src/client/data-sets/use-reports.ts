/**
 * Tells the leader which generations this client's users read. That keeps them from being removed
 * (master/data-sets/collector.ts), and lets a sync name their readers. A new use is reported at once, and
 * one that goes on a few times in each grace period. A client that reads nothing sends nothing.
 */
import type { InodeId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Access } from "./snapshot.ts";

const reportsPerGrace = 4;
const minReportMs = 100;

/** The uids by the generation's first inode id. Undefined is the client itself. */
type Uses = Map<InodeId, Set<number | undefined>>;

export interface UseReportOptions {
  /** Describes this client to an administrator. */
  readonly reader: { readonly host: string; readonly program: string };
  /** A mount makes some calls as this user, whoever has caused them. */
  readonly ownUid: number | undefined;
  readonly operationTimeoutMs: number;
  /** Returns the generations with open files. */
  readonly openGenerations: () => Iterable<InodeId>;
}

export function reportIntervalMs({ graceMs }: Access): number {
  return Math.max(minReportMs, graceMs / reportsPerGrace);
}

export class UseReports {
  readonly #options: UseReportOptions;
  /** Since the last periodic report, and in that report. */
  #used: Uses = new Map();
  #reported: Uses = new Map();
  #timer: NodeJS.Timeout | undefined;

  constructor(options: UseReportOptions) {
    this.#options = options;
  }

  note(first: InodeId, access: Access): void {
    const { caller } = access.masters;
    const uid = caller?.uid === this.#options.ownUid ? undefined : caller?.uid;
    if (this.#used.get(first)?.has(uid) === true) return;
    this.#used.getOrInsert(first, new Set()).add(uid);
    if (this.#reported.get(first)?.has(uid) !== true)
      this.#send(new Map([[first, new Set([uid])]]), access);
    this.#timer ??= this.#reportLater(access);
  }

  close(): void {
    clearTimeout(this.#timer);
  }

  #reportLater(access: Access): NodeJS.Timeout {
    const report = () => {
      for (const first of this.#options.openGenerations())
        this.#used.getOrInsert(first, new Set([undefined]));
      [this.#reported, this.#used] = [this.#used, new Map()];
      this.#timer = this.#reported.size === 0 ? undefined : this.#reportLater(access);
      if (this.#reported.size > 0) this.#send(this.#reported, access);
    };
    return setTimeout(report, reportIntervalMs(access)).unref();
  }

  #send(used: Uses, { masters, clusterVersion = 0 }: Access): void {
    const { reader, operationTimeoutMs: deadlineMs } = this.#options;
    const uses = [...used].flatMap(([first, uids]) => Array.from(uids, (uid) => ({ first, uid })));
    const request = {
      firsts: [...used.keys()],
      by: clusterVersion >= 18 ? { ...reader, uses } : undefined,
    };
    // A failure needs no retry: a new leader grants a whole period, in which the next report arrives.
    masters
      .call(masterApi.useGenerations, request, { deadlineMs, idempotent: true })
      .catch(() => undefined);
  }
}
