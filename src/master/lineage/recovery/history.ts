/**
 * Tracks the jobs that are being rerun, or were recently rerun, to recover lost files. The history
 * is only for display, and is lost when the leader changes.
 */
import type { Clock } from "../../../lib/clock.ts";
import type { LineageId } from "../../../lib/ids.ts";
import type { RecoveryInfo } from "../../../rpc/protocol/lineage/status.ts";
import type { PointReader } from "../../metastore/types.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { maySee, type Viewer } from "../visibility.ts";

const maxEnded = 100;
const maxListed = 1000;

type Rerun = Omit<RecoveryInfo, "path">;

export class RecoveryHistory {
  readonly #reader: PointReader;
  readonly #clock: Clock;
  readonly #active = new Map<LineageId, Rerun>();
  /** Newest first. */
  readonly #ended: Rerun[] = [];

  constructor({ reader, clock }: { readonly reader: PointReader; readonly clock: Clock }) {
    this.#reader = reader;
    this.#clock = clock;
  }

  /**
   * Records that a job was queued to recover a lost file. Ignores jobs that have never succeeded.
   */
  started(lineage: LineageId): void {
    if (lineageOf(this.#reader, lineage)?.committed !== true) return;
    const times = { startedAtMs: this.#clock.wallMs(), endedAtMs: undefined };
    this.#active.set(lineage, { lineage, state: "queued", worker: undefined, ...times });
  }

  ended(lineage: LineageId, state: "done" | "failed" | "interrupted"): void {
    const rerun = this.#active.get(lineage);
    if (rerun === undefined) return;
    this.#active.delete(lineage);
    const last = state === "done" ? lineageOf(this.#reader, lineage)?.attempts.at(-1) : undefined;
    this.#ended.unshift({ ...rerun, state, worker: last?.worker, endedAtMs: this.#clock.wallMs() });
    this.#ended.splice(maxEnded);
  }

  /** Returns the active reruns that the viewer may see, followed by the ended ones. */
  list(viewer: Viewer): RecoveryInfo[] {
    const found: RecoveryInfo[] = [];
    for (const rerun of [...this.#active.values(), ...this.#ended]) {
      const record = lineageOf(this.#reader, rerun.lineage);
      if (record === undefined || !maySee(viewer, record)) continue;
      const running = rerun.state === "queued" ? record.running : undefined;
      const now = running && { state: "running" as const, worker: running.worker };
      if (found.push({ ...rerun, ...now, path: record.outputs[0]!.path }) === maxListed) break;
    }
    return found;
  }
}
