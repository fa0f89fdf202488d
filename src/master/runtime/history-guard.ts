/**
 * Refuses processes that remember another history than this master's (rpc/protocol/cluster-history.ts),
 * and remembers them for a while, so that `weir status` can say why a worker or a mount is missing.
 */
import { LRUCache } from "lru-cache";
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import {
  type Bookmark,
  bookmarkOf,
  continuityOf,
  isRestoredAfter,
  mismatchText,
  repairHint,
} from "../../rpc/protocol/cluster-history.ts";
import { maxExamples, newProblem, type Problem } from "../../rpc/protocol/problems.ts";
import type { ClusterGuard, Refusal } from "../../rpc/tcp/calls.ts";
import type { Principal } from "../../security/principal.ts";
import type { Metastore } from "../metastore/types.ts";
import { historyOf } from "../state/cluster/history.ts";
import type { Leadership } from "./leadership.ts";

/** Refused processes keep retrying, so one that is silent for this long has stopped. */
const rememberedMs = 30_000;
const maxRemembered = 1000;

interface Refused {
  readonly role: Principal["role"];
  readonly host: string;
  readonly reason: string;
  readonly hint: string;
}

export interface HistoryGuardOptions {
  readonly metastore: Metastore;
  readonly leadership: Pick<Leadership, "leaderAddress" | "leaderTerm">;
  /** Returns the index of the last entry in this master's log. */
  readonly lastIndex: () => number;
  readonly clock: Clock;
}

export class HistoryGuard implements ClusterGuard {
  readonly #options: HistoryGuardOptions;
  readonly #refused: LRUCache<string, Refused>;
  #bookmark: Bookmark | undefined;

  constructor(options: HistoryGuardOptions) {
    this.#options = options;
    const perf = { now: () => options.clock.monotonicMs() };
    this.#refused = new LRUCache({ max: maxRemembered, ttl: rememberedMs, perf });
  }

  /**
   * A master without a leader announces nothing. It may be a leftover of an earlier cluster, and a
   * new client that reached it first would then be refused by all the others.
   */
  announcement(): Bookmark | undefined {
    const { leaderAddress, leaderTerm } = this.#options.leadership;
    return leaderAddress === undefined && leaderTerm === undefined ? undefined : this.bookmark;
  }

  /** The end of this master's history, or undefined before the cluster's first term. */
  get bookmark(): Bookmark | undefined {
    const { metastore } = this.#options;
    if (this.#bookmark?.index !== metastore.appliedIndex) {
      const history = historyOf(metastore, metastore.appliedIndex);
      this.#bookmark = history && bookmarkOf(history);
    }
    return this.#bookmark;
  }

  refusalOf(seen: Bookmark, { role }: Principal, peer: string): Refusal | undefined {
    const { metastore, leadership, lastIndex } = this.#options;
    const history = historyOf(metastore, metastore.appliedIndex);
    // An empty master serves nothing. It checks its connections again when it gets a history.
    if (history === undefined) return undefined;
    const continuity = continuityOf(history, seen);
    if (continuity.kind === "continuous" || continuity.kind === "behind") {
      // A follower may lag. A leader that lacks entries is deposed, or was rolled back together with
      // its memory, so that it began no new term.
      const isShort = continuity.kind === "behind" || seen.index > lastIndex();
      if (!isShort || leadership.leaderTerm === undefined) return undefined;
      const reason = `this master has not reached log index ${seen.index}, which the client has seen`;
      return { error: new WeirError("Unavailable", `Cannot accept calls: ${reason}`) };
    }
    const reason = mismatchText(history, seen, continuity, "this process");
    if (isRestoredAfter(seen, history)) {
      const message = `Cannot accept calls: ${reason}. Hint: mount again, or restart the program`;
      return { error: new WeirError("WrongCluster", message), announcement: bookmarkOf(history) };
    }
    const hint = `${repairHint(continuity)}. To use the masters as they are, restart the process`;
    const host = peer.slice(0, peer.lastIndexOf(":"));
    const remembered = { role, host, reason: mismatchText(history, seen, continuity, "it"), hint };
    this.#refused.set(`${role} ${host}`, remembered);
    return {
      error: new WeirError("WrongCluster", `Cannot accept calls: ${reason}. Hint: ${hint}`),
    };
  }

  /** Describes a worker that is being refused, if there is one. */
  get refusedWorker(): string | undefined {
    const worker = this.#refused.find(({ role }) => role === "worker");
    return worker && `the one on ${worker.host} is refused: ${worker.reason}. Hint: ${worker.hint}`;
  }

  get problems(): Problem[] {
    const all = [...this.#refused.values()];
    if (all.length === 0) return [];
    const { role, host, reason, hint } = all.find((each) => each.role === "worker") ?? all[0]!;
    const others = all.length > 1 ? `, and ${all.length - 1} more,` : "";
    return [
      newProblem({
        kind: "wrongCluster",
        count: all.length,
        message: `A process with the role ${role} on ${host}${others} cannot connect: ${reason}`,
        hint: hint[0]!.toUpperCase() + hint.slice(1),
        examples: all.slice(0, maxExamples).map((each) => ({ path: each.host, detail: each.role })),
      }),
    ];
  }
}
