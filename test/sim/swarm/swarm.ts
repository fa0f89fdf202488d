/**
 * Runs seeds in one process per core. Each process takes a batch (share) of seeds and reports every
 * result. A process that is silent for too long is killed, its current seed fails, and a new
 * process continues with the next seed.
 */
import { type ChildProcess, fork } from "node:child_process";
import { availableParallelism } from "node:os";
import { addTotals, emptyTotals, type Totals } from "./totals.ts";

/** Seeds per batch. */
const shareSeeds = 40;
/** Startup timeout of a child process. */
const beginLimitMs = 120_000;

/** A batch of seeds [from, to) for one process. */
export interface Share {
  readonly from: number;
  readonly to: number;
  readonly steps: number;
}

/** A child's messages: "begun" for each batch, then one result per seed. */
export type Told = "begun" | Totals;

export interface SwarmOptions {
  readonly first: number;
  readonly seeds: number;
  readonly steps: number;
  /** Processes; one for each core by default. */
  readonly jobs?: number;
  /** No batch starts after this time, once `fewestSeeds` have started. */
  readonly budgetMs?: number;
  readonly fewestSeeds?: number;
  /** A seed that takes longer counts as hung. The default allows for a busy machine. */
  readonly attemptTimeoutMs?: number;
  /** Ends the run early with partial results. */
  readonly signal?: AbortSignal;
  /** Called with each seed's result, in completion order. */
  readonly onSeed?: (totals: Totals) => void;
  /** Entry point of the child processes. */
  readonly program?: URL;
}

export interface SwarmResult {
  /** Totals of the seeds that finished or were killed. */
  readonly totals: Totals;
  /** Different situations, over all seeds. */
  readonly situations: number;
  readonly seconds: number;
}

/** How a batch ended, and its first unreported seed. */
interface ShareEnd {
  readonly how: "done" | "stuck" | "interrupted";
  readonly at: number;
}

/**
 * Runs seeds [first, first + seeds), in order, even if some fail.
 * @throws Error when a process ends by itself; it names the seed
 */
export async function runSwarm(options: SwarmOptions): Promise<SwarmResult> {
  const { first, seeds, steps, signal, fewestSeeds = 0 } = options;
  const { budgetMs = Number.POSITIVE_INFINITY, attemptTimeoutMs = 60_000 + 4 * steps } = options;
  const { program = new URL("./swarm-child.ts", import.meta.url) } = options;
  const end = first + seeds;
  const totals = emptyTotals();
  const seen = new Set<number>();
  const startMs = performance.now();
  let next = first;
  const mayBegin = () =>
    signal?.aborted !== true &&
    next < end &&
    (next < first + fewestSeeds || performance.now() - startMs < budgetMs);
  const begin = () => fork(program, { execArgv: ["--import", "tsx"] });
  const tell = (more: Totals) => {
    addTotals(totals, more, seen);
    options.onSeed?.(more);
  };
  const work = async () => {
    let child = begin();
    try {
      while (mayBegin()) {
        let from = next;
        const to = Math.min(end, from + shareSeeds);
        next = to;
        while (from < to && signal?.aborted !== true) {
          const share = { from, to, steps };
          const { how, at } = await runShare({ child, share, attemptTimeoutMs, signal, tell });
          from = at;
          if (how !== "stuck") continue;
          const claim = `no end within ${attemptTimeoutMs / 1000} s`;
          tell({ ...emptyTotals(), seeds: 1, failed: [{ seed: at, claim }] });
          from++;
          child.kill("SIGKILL");
          child = begin();
        }
      }
    } finally {
      child.kill("SIGKILL");
    }
  };
  const jobs = Math.min(options.jobs ?? availableParallelism(), Math.ceil(seeds / shareSeeds));
  await Promise.all(Array.from({ length: jobs }, work));
  totals.failed.sort((a, b) => a.seed - b.seed);
  return { totals, situations: seen.size, seconds: (performance.now() - startMs) / 1000 };
}

/** How much later than its child this process may receive the same signal. */
const toldLaterMs = 2000;

interface Work {
  readonly child: ChildProcess;
  readonly share: Share;
  readonly attemptTimeoutMs: number;
  readonly signal: AbortSignal | undefined;
  /** Called with one seed's result. */
  readonly tell: (totals: Totals) => void;
}

function runShare({ child, share, attemptTimeoutMs, signal, tell }: Work): Promise<ShareEnd> {
  return new Promise((resolve, reject) => {
    let at = share.from;
    const leave = () => {
      clearTimeout(watchdog);
      child.off("message", onMessage).off("exit", onExit);
      signal?.removeEventListener("abort", onAbort);
    };
    const endAs = (how: ShareEnd["how"]) => {
      leave();
      resolve({ how, at });
    };
    const onMessage = (message: unknown) => {
      clearTimeout(watchdog);
      watchdog = setTimeout(endAs, attemptTimeoutMs, "stuck");
      const told = message as Told;
      if (told === "begun") return;
      at++;
      if (at === share.to) endAs("done");
      tell(told);
    };
    const onExit = (code: number | null, killedBy: NodeJS.Signals | null) => {
      const fail = () => {
        leave();
        reject(new Error(`The process of seed ${at} ended (${code ?? "killed"})`));
      };
      clearTimeout(watchdog);
      // A terminal's signal may reach a child before this process.
      const mayBeTold = killedBy === "SIGINT" || killedBy === "SIGTERM";
      if (mayBeTold) watchdog = setTimeout(fail, toldLaterMs);
      else fail();
    };
    const onAbort = () => endAs("interrupted");
    let watchdog = setTimeout(() => {
      leave();
      reject(new Error(`The process of seed ${at} does not begin`));
    }, beginLimitMs);
    child.on("message", onMessage).on("exit", onExit);
    signal?.addEventListener("abort", onAbort);
    // Ignore send errors: the exit event reports a dead child.
    child.send(share, () => undefined);
  });
}
