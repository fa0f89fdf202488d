/** What a kind of run is to the command line. */
import type { FaultKind } from "./faults/kinds.ts";
import type { Run } from "./report/shown.ts";

export interface RunOptions {
  readonly workload: string;
  readonly seed: number;
  readonly seconds: number;
  readonly clients: number;
  /** How often in a second a client begins something, at most; undefined: as often as it can. */
  readonly rate: number | undefined;
  readonly faults: readonly FaultKind[];
  /** Logs, history and state of the run. */
  readonly directory: string;
}

export interface Verdict {
  readonly isGood: boolean;
  /** What was done, in a line. */
  readonly summary: string;
  /** What was wrong, in lines. */
  readonly details: readonly string[];
  /** For the report. */
  readonly shown: Pick<Run, "history" | "faults" | "violations" | "isWrite">;
}

export interface Workload {
  /** Those under which its promises hold. */
  readonly faults: readonly FaultKind[];
  /** Of a run that is told none. */
  readonly usualFaults: readonly FaultKind[];
  /** Unless told otherwise. */
  readonly seconds: number;
  readonly clients: number;
  /** It cannot do without FUSE. */
  readonly needsMount: boolean;
  run(options: RunOptions): Promise<Verdict>;
}
