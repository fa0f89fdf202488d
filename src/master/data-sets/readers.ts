/**
 * The clients that have reported the use of a generation, for `weir fs sync` and `weir data-set ls`. Only
 * the leader's memory has them, so a new leader learns them with their next reports.
 */
import type { Clock } from "../../lib/clock.ts";
import { type Lru, lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import { shortened } from "../../lib/truncate-text.ts";
import type { GenerationReader, UseReport } from "../../rpc/protocol/master/data-sets.ts";
import type { CallContext } from "../../rpc/tcp/calls.ts";

/** A client chooses its own texts and uses, so both are limited. */
const maxUses = 256;
const maxTextLength = 200;

interface Client extends Pick<GenerationReader, "host" | "program" | "user"> {
  readonly uses: Lru<string, UseReport["uses"][number] & { readonly atMs: number }>;
}

export class GenerationReaders {
  readonly #clock: Clock;
  readonly #graceMs: number;
  /** By connection. */
  readonly #clients = new Map<number, Client>();

  constructor(clock: Clock, graceMs: number) {
    this.#clock = clock;
    this.#graceMs = graceMs;
  }

  record(
    report: UseReport,
    { connection, principal }: Pick<CallContext, "connection" | "principal">,
  ): void {
    const isNew = !this.#clients.has(connection.id);
    const { uses } = this.#clients.getOrInsertComputed(connection.id, () => ({
      host: shortened(report.host, maxTextLength),
      program: shortened(report.program, maxTextLength),
      user: principal.kind === "token" ? principal.name : undefined,
      uses: lru(maxUses),
    }));
    const atMs = this.#clock.monotonicMs();
    for (const use of report.uses.slice(0, maxUses))
      uses.set(`${use.first} ${use.uid}`, { ...use, atMs });
    if (isNew) connection.onClose(() => this.#clients.delete(connection.id));
  }

  /** Returns the clients that have used a generation lately, other than the one on the connection `asker`. */
  of(first: InodeId, asker: number): GenerationReader[] {
    // A client that still reads reports four times in a grace period.
    const sinceMs = this.#clock.monotonicMs() - this.#graceMs / 2;
    return [...this.#clients].flatMap(([id, { uses, ...client }]) => {
      const recent = [...uses.values()].filter((use) => use.first === first && use.atMs >= sinceMs);
      const uids = recent.flatMap(({ uid }) => uid ?? []).sort((a, b) => a - b);
      return recent.length === 0 || id === asker ? [] : { first, ...client, uids };
    });
  }
}
