/**
 * Tests that workers can list each mount's UFS, to detect outages and revoked credentials even on
 * idle mounts. Tests run only when the problem list is requested. Every worker is tested, since
 * credentials and routes may differ, but only a few per round, since requests can cost money.
 *
 * Invariant: at most one test per worker is in flight for the current settings of a mount.
 */
import { isDeepStrictEqual } from "node:util";
import { type Clock, waitAtMost } from "../../lib/clock.ts";
import type { MountId, WorkerId } from "../../lib/ids.ts";
import { ufsTestTimeoutMs } from "../../rpc/protocol/problems.ts";
import type { MountTarget } from "../../rpc/protocol/tasks.ts";
import type { WrongClock } from "../../rpc/protocol/worker/task-results.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

const healthyIntervalMs = 30_000;
const failingIntervalMs = 2000;
const workersPerRound = 2;
/**
 * How long a request for the problem list waits for UFS tests. The result of a slower test is
 * reported to the next request.
 */
const waitMs = 500;

export interface UfsFailure {
  readonly worker: WorkerId;
  readonly isDenied: boolean;
  readonly reason: string;
}

interface WorkerTest {
  readonly worker: WorkerId;
  startedMs: number;
  running?: Promise<void> | undefined;
  failure?: UfsFailure | undefined;
  wrongClock?: WrongClock | undefined;
}

interface MountTests {
  readonly target: MountTarget;
  readonly tests: readonly WorkerTest[];
}

interface UfsChecksOptions {
  readonly run: TaskDispatcher["run"];
  readonly leaderTerm: { readonly signal: AbortSignal };
  readonly clock: Clock;
}

/** Tracks which workers can reach each UFS. Each leader term has its own instance. */
export class UfsChecks {
  readonly #options: UfsChecksOptions;
  #mounts = new Map<MountId, MountTests>();

  constructor(options: UfsChecksOptions) {
    this.#options = options;
  }

  failuresOf(mount: MountId): UfsFailure[] {
    return this.#mounts.get(mount)?.tests.flatMap(({ failure }) => failure ?? []) ?? [];
  }

  /** Returns the offset of a mount's clock from that of the first worker that disagrees with it. */
  wrongClockOf(mount: MountId): (WrongClock & { readonly worker: WorkerId }) | undefined {
    const test = this.#mounts.get(mount)?.tests.find(({ wrongClock }) => wrongClock !== undefined);
    return test && { ...test.wrongClock!, worker: test.worker };
  }

  /**
   * Runs the UFS tests that are due, or all of them if `thorough`. Drops the results for workers
   * and mounts that are no longer listed, and for mounts whose settings have changed. Reading a
   * cached data set must cost no request, so `dataSets` are due only after a failed test.
   */
  async refresh(
    targets: readonly MountTarget[],
    workers: readonly WorkerId[],
    thorough: boolean,
    dataSets: readonly MountId[] = [],
  ): Promise<void> {
    this.#mounts = new Map(targets.map((target) => [target.id, this.#testsOf(target, workers)]));
    const running = [...this.#mounts.values()].flatMap(({ target, tests }) =>
      (thorough ? tests : this.#due(tests, dataSets.includes(target.id) ? 0 : workersPerRound)).map(
        (test) => (test.running ??= this.#run(target, test, thorough)),
      ),
    );
    await waitAtMost(
      thorough ? ufsTestTimeoutMs : waitMs,
      Promise.all(running),
      this.#options.clock,
    );
  }

  #testsOf(target: MountTarget, workers: readonly WorkerId[]): MountTests {
    const known = this.#mounts.get(target.id);
    const kept = known !== undefined && isDeepStrictEqual(known.target, target) ? known.tests : [];
    const byWorker = new Map(kept.map((test) => [test.worker, test]));
    const startedMs = Number.MIN_SAFE_INTEGER;
    return {
      target,
      tests: workers.map((worker) => byWorker.get(worker) ?? { worker, startedMs }),
    };
  }

  /**
   * Selects the workers to test now. Workers whose last test failed are retested often. Of the
   * healthy workers, only the few that were tested longest ago are selected, once per
   * `healthyIntervalMs`, and those that saw a wrong clock.
   */
  #due(tests: readonly WorkerTest[], healthyCount: number): WorkerTest[] {
    const nowMs = this.#options.clock.monotonicMs();
    const failed = tests.filter(
      ({ failure, startedMs }) => failure !== undefined && nowMs - startedMs >= failingIntervalMs,
    );
    const passed = tests.filter(({ failure }) => failure === undefined);
    const isRoundDue = passed.every(({ startedMs }) => nowMs - startedMs >= healthyIntervalMs);
    const isIdle = ({ running }: WorkerTest) => running === undefined;
    const oldest = passed.filter(isIdle).sort((a, b) => a.startedMs - b.startedMs);
    const round = oldest.filter(({ wrongClock }, i) => i < healthyCount || wrongClock);
    return [...failed.filter(isIdle), ...(isRoundDue ? round : [])];
  }

  async #run(mount: MountTarget, test: WorkerTest, urgent: boolean): Promise<void> {
    const { run, leaderTerm, clock } = this.#options;
    const { worker } = test;
    test.startedMs = clock.monotonicMs();
    const task = {
      kind: "listDirectory",
      mount,
      path: "",
      after: undefined,
      limit: 0,
      findsDisks: "all",
    } as const;
    // If the worker is lost or busy, keep its previous result, since the UFS was not tested.
    const result = await run(task, { only: worker, urgent }, leaderTerm.signal).catch(
      () => undefined,
    );
    test.running = undefined;
    if (result?.kind === "listed" || result?.kind === "failed") test.wrongClock = result.wrongClock;
    if (result?.kind === "listed") test.failure = undefined;
    if (result?.kind !== "failed" || ["Busy", "Cancelled"].includes(result.code)) return;
    const isDenied = ["PermissionDenied", "NotPermitted"].includes(result.code);
    test.failure = { worker, isDenied, reason: result.message };
  }
}
