/** Follows the time limit of the current Slurm job, which an administrator can change. */
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { sleep } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";

/** Sites ask that jobs query the controller no more than about once a minute. */
const pollMs = 60_000;
const defaultKillWaitSeconds = 30;

/** Parses squeue's `[[DAYS-]HOURS:]MINUTES:SECONDS`. Returns undefined for anything else. */
export function parseTimeLeft(text: string): number | undefined {
  if (["UNLIMITED", "NOT_SET"].includes(text)) return Infinity;
  // A job that has passed its limit runs on until Slurm notices.
  if (text === "INVALID") return 0;
  const match = /^(?:(?:(\d+)-)?(\d+):)?(\d+):(\d+)$/.exec(text);
  if (match === null) return undefined;
  const [days, hours, minutes, seconds] = match.slice(1).map((each) => Number(each ?? 0));
  return 1000 * (((days! * 24 + hours!) * 60 + minutes!) * 60 + seconds!);
}

export class TimeLimit {
  readonly #jobId: string;
  #endMs = 0;

  private constructor(jobId: string) {
    this.#jobId = jobId;
  }

  /** @throws WeirError `Unavailable` if squeue does not tell */
  static async of(jobId: string): Promise<TimeLimit> {
    const limit = new TimeLimit(jobId);
    await limit.#update();
    return limit;
  }

  /** Infinity for a job without a limit. */
  get leftMs(): number {
    return this.#endMs - performance.now();
  }

  /** Resolves when only `marginMs` are left, or when `signal` aborts. */
  async until(marginMs: number, signal: AbortSignal): Promise<void> {
    while (this.leftMs > marginMs) {
      await sleep(Math.min(pollMs, this.leftMs - marginMs), signal).catch(() => undefined);
      if (signal.aborted) return;
      // If the controller is busy, the last known limit holds.
      await this.#update().catch(() => undefined);
    }
  }

  /** Returns the time from SIGTERM to SIGKILL if Slurm is ending the job, and otherwise undefined. */
  async killWaitMs(): Promise<number | undefined> {
    if ((await this.#field("%T")) === "RUNNING") return undefined;
    const seconds = /^KillWait\s*= (\d+)/m.exec(await ask("scontrol", "show", "config"))?.[1];
    return 1000 * Number(seconds ?? defaultKillWaitSeconds);
  }

  async #update(): Promise<void> {
    const askedMs = performance.now();
    const text = await this.#field("%L");
    const leftMs = parseTimeLeft(text);
    if (leftMs === undefined) {
      throw new WeirError("Unavailable", `Cannot find the job's time limit: ${text}`);
    }
    this.#endMs = askedMs + leftMs;
  }

  /** Returns a field of squeue's output, or else its error. */
  async #field(format: string): Promise<string> {
    const output = await ask("squeue", "--noheader", "--jobs", this.#jobId, "-o", `%A ${format}`);
    // The id of an array's last job also selects the other jobs of the array.
    return new RegExp(`^${this.#jobId} (\\S+)`, "m").exec(output)?.[1] ?? output.trim();
  }
}

/** Returns a command's output, or its error. */
function ask(program: string, ...args: string[]): Promise<string> {
  return promisify(execFile)(program, args, { timeout: 10_000 }).then(
    ({ stdout }) => stdout,
    (error: unknown) => (error as Error).message,
  );
}

/** The end of the reserve is for the report, and for stopping. */
const maxStopMs = 30_000;

/** Tells when the steps of a job must end, because of its time limit or a signal. */
export class JobEnd {
  readonly commandMustEnd: AbortSignal;
  /** Ends the wait for write-back, early enough to leave no dead mount on the nodes. */
  readonly waitMustEnd: AbortSignal;
  readonly #closed = new AbortController();
  #killWaitMs: Promise<number | undefined> = Promise.resolve(undefined);

  constructor(limit: TimeLimit, reserveMs: number, cancelled: AbortSignal) {
    const [command, wait] = [new AbortController(), new AbortController()];
    this.commandMustEnd = command.signal;
    this.waitMustEnd = wait.signal;
    const { signal } = this.#closed;
    void limit.until(reserveMs, signal).then(async () => {
      command.abort();
      await limit.until(Math.min(maxStopMs, reserveMs / 3), signal);
      wait.abort();
    });
    const onCancel = async () => {
      const sinceMs = performance.now();
      this.#killWaitMs = limit.killWaitMs();
      command.abort();
      const killWaitMs = await this.#killWaitMs;
      if (killWaitMs === undefined) return;
      const endMs = sinceMs + killWaitMs - Math.min(maxStopMs, killWaitMs / 3);
      await sleep(Math.max(0, endMs - performance.now()), signal).catch(() => undefined);
      wait.abort();
    };
    cancelled.addEventListener("abort", () => void onCancel());
  }

  /** Returns whether Slurm has sent SIGTERM to all of the job's processes. */
  async hasSlurmSignalled(): Promise<boolean> {
    return (await this.#killWaitMs) !== undefined;
  }

  close(): void {
    this.#closed.abort();
  }
}
