/** Starts data policies when they are due. Runs for one leader term; the schedule is replicated. */
import type { Clock } from "../../lib/clock.ts";
import type { DataPolicyId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { DataPolicyInfo } from "../../rpc/protocol/namespace.ts";
import { dataPoliciesOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";
import { repeatWhileLeading } from "../runtime/leader-loop.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";

const intervalMs = 5000;
/** Retry delay after a rejected run, for example because its directory or layer is gone. */
const refusedPauseMs = 60_000;

export interface PolicyScheduleOptions {
  readonly reader: PointReader;
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  readonly leaderTerm: LeaderTerm;
  readonly clock: Clock;
  readonly logger: Logger;
}

export class PolicySchedule {
  readonly #options: PolicyScheduleOptions;
  /** Monotonic time of the next attempt for each rejected policy. */
  readonly #refused = new Map<DataPolicyId, number>();

  constructor(options: PolicyScheduleOptions) {
    this.#options = options;
    void repeatWhileLeading(options, {
      operation: "Cannot start runs of data policies",
      pauseMs: intervalMs,
      step: () => this.#startDue(),
    });
  }

  async #startDue(): Promise<void> {
    const { reader, propose, leaderTerm, logger } = this.#options;
    const due = dataPoliciesOf(reader).filter((each) => this.#isDue(each));
    if (due.length === 0) return;
    const commands = due.map(({ name }) => {
      return { kind: "runDataPolicy", name, isTrial: false } as const;
    });
    const results = await propose(commands, leaderTerm.signal);
    results.forEach((result, i) => {
      const { id, name } = due[i]!;
      this.#refused.delete(id);
      if (result.ok) return;
      this.#refused.set(id, this.#options.clock.monotonicMs() + refusedPauseMs);
      logger.warn({ policy: name, error: result.detail }, "a data policy cannot run");
    });
  }

  #isDue({ id, nextRunAt, running }: DataPolicyInfo): boolean {
    const { clock } = this.#options;
    if (nextRunAt === undefined || running !== undefined) return false;
    const isPaused = clock.monotonicMs() < (this.#refused.get(id) ?? 0);
    return !isPaused && nextRunAt.sec * 1000 <= clock.wallMs();
  }
}
