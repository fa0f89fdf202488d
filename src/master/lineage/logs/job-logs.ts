/**
 * Reads and deletes the logs and saved files of job attempts through workers (worker/jobs/). The
 * leader only relays a page at a time, and the replicated state has only each log's path. Readers
 * keep their own offsets, so a slow one costs nothing, and a new leader or gateway can continue.
 *
 * Invariant: a log that came with a backup is never deleted, as the original cluster may need it.
 */
import { lru } from "../../../lib/collections/lru.ts";
import { WeirError } from "../../../lib/errors.ts";
import { rootMountId } from "../../../lib/ids.ts";
import { plainText, quoteJobOutput } from "../../../lib/job-output.ts";
import { isOwnedBy, isSavedPath, savedPath } from "../../../lib/reserved-names.ts";
import { Slots } from "../../../lib/slots.ts";
import type { LogPage, OutputStream } from "../../../rpc/protocol/lineage/job-logs.ts";
import type { TaskResult } from "../../../rpc/protocol/worker/task-results.ts";
import type { LineageAttempt } from "../../../rpc/protocol/lineage/jobs.ts";
import { type MountTimers, withMountTimeout } from "../../rate-limits/mount-timeout.ts";
import type { LeaderContext } from "../../runtime/leader-loop.ts";
import type { StateEvent } from "../../state/context/context.ts";
import type { Lineage } from "../../state/core/records/lineage.ts";
import { mountOf, mountTargetOf, ufsOwnerOf, workersOf } from "../../state/core/queries.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { pathsOf } from "../../state/lineage/kept-attempts.ts";
import { jobPlaceOf, keptAttemptsOf, logPathsOf } from "../../state/lineage/records.ts";
import { failureOf } from "../../ufs-sync/ufs-lister.ts";
import type { NewTask, TaskDispatcher } from "../../workers/task-dispatcher.ts";
import type { JobAssignment } from "../job-attempts.ts";

export interface JobLogsOptions
  extends Pick<LeaderContext, "reader" | "leaderTerm" | "logger">,
    MountTimers {
  readonly run: TaskDispatcher["run"];
}

const readTimeoutMs = 10_000;
/** How many trailing characters of each stream an error message quotes. */
const quotedCharacters = { stderr: 8192, stdout: 500 };
/** Logs beyond this backlog are left to the sweep for leftovers. */
const maxPendingDeletes = 100_000;
const deletesAtOnce = 4;
/** Pages of saved files are large, and a worker's batch of task results must fit in one message. */
const savedPagesAtOnce = 4;

export class JobLogs {
  readonly #options: JobLogsOptions;
  /** By log path. Every read of a failed job's output asks for the quotation again. */
  readonly #quotations = lru<string, string>(256);
  readonly #unused: string[] = [];
  readonly #savedReads = new Slots(savedPagesAtOnce);
  #deleterCount = 0;

  constructor(options: JobLogsOptions) {
    this.#options = options;
  }

  /**
   * Returns a page of an attempt's log, or without `offset` the end of each stream.
   * @throws WeirError `Unavailable` if no worker answers; errors of the UFS
   */
  async read(
    { logPath: path, worker }: Pick<LineageAttempt, "logPath" | "worker">,
    offset: number | undefined,
    signal: AbortSignal,
  ): Promise<LogPage> {
    if (path === undefined) return { chunks: [], more: false };
    const operation = "Cannot read the job's log";
    const task = { kind: "readLog", path, offset } as const;
    const result = await this.#ask(task, { operation, prefer: [worker] }, signal);
    if (result.kind !== "log") throw failureOf(result, operation);
    return { chunks: result.chunks, more: result.more };
  }

  /** Returns a page of an attempt's saved object or index. @throws WeirError as `read` */
  async readSaved(path: string, offset: number, signal: AbortSignal) {
    const operation = "Cannot read the job's files";
    let result!: TaskResult;
    await this.#savedReads.run(async () => {
      const task = { kind: "readSaved", path, offset } as const;
      result = await this.#ask(task, { operation, prefer: [] }, signal);
    });
    if (result.kind !== "saved") throw failureOf(result, operation);
    return { bytes: result.bytes, more: result.more };
  }

  async #ask(
    task: NewTask,
    { operation, prefer }: { operation: string; prefer: LineageAttempt["worker"][] },
    signal: AbortSignal,
  ): Promise<TaskResult> {
    const { reader, run } = this.#options;
    if (!workersOf(reader).some(({ state }) => state === "live"))
      throw new WeirError("Unavailable", `${operation}: no worker is live`);
    const timeout = { mount: rootMountId, timeoutMs: readTimeoutMs };
    return withMountTimeout(this.#options, timeout, signal, (limit) =>
      run(task, { prefer, urgent: true }, limit).catch((cause: unknown) => {
        if (!limit.aborted || signal.aborted) throw cause;
        throw new WeirError("Unavailable", `${operation}: no worker or UFS answers`, { cause });
      }),
    );
  }

  /** Quotes the end of the last attempt's output. Returns "" if there is none or it is unreadable. */
  async quote({ attempts }: Lineage): Promise<string> {
    const last = attempts.at(-1);
    if (last?.logPath === undefined) return "";
    const known = this.#quotations.get(last.logPath);
    if (known !== undefined) return known;
    const { signal } = this.#options.leaderTerm;
    const page = await this.read(last, undefined, signal).catch(() => undefined);
    if (page === undefined) return "";
    const quotation =
      quoteJobOutput("error", endOf(page, "stderr")) +
      quoteJobOutput("output", endOf(page, "stdout"));
    this.#quotations.set(last.logPath, quotation);
    return quotation;
  }

  applied(events: readonly StateEvent[]): void {
    for (const event of events) if (event.kind === "logsDropped") this.#delete(event.paths);
  }

  /** Deletes the log and the files that a worker may have stored after its lineage was deleted. */
  attemptEnded(attempt: Omit<JobAssignment, "worker">): void {
    const { reader } = this.#options;
    const { lineage, logPath } = attempt;
    if (logPath === undefined || logPathsOf(lineageOf(reader, lineage)).includes(logPath)) return;
    const kept = keptAttemptsOf(reader, jobPlaceOf(attempt)).flatMap(pathsOf);
    this.#delete([logPath, savedPath(logPath, "failure")].filter((path) => !kept.includes(path)));
  }

  #delete(paths: readonly string[]): void {
    if (this.#unused.length >= maxPendingDeletes) return;
    const owner = ufsOwnerOf(this.#options.reader);
    this.#unused.push(...paths.filter((path) => isOwnedBy(path, owner)));
    if (this.#deleterCount < deletesAtOnce) void this.#deleteUnused();
  }

  async #deleteUnused(): Promise<void> {
    const { reader, run, leaderTerm, logger } = this.#options;
    this.#deleterCount++;
    while (this.#unused.length > 0 && !leaderTerm.signal.aborted) {
      const path = this.#unused.pop()!;
      const mount = mountTargetOf(mountOf(reader, rootMountId)!);
      const task: NewTask = isSavedPath(path)
        ? { kind: "dropSaved", path }
        : { kind: "deleteStaging", mount, path };
      await run(task, { urgent: false }, leaderTerm.signal).catch((error: unknown) =>
        logger.debug({ path, error: String(error) }, "cannot delete a log"),
      );
    }
    this.#deleterCount--;
  }
}

function endOf({ chunks }: LogPage, stream: OutputStream): string {
  const bytes = Buffer.concat(chunks.flatMap((each) => (each.stream === stream ? each.bytes : [])));
  const text = plainText(bytes.toString()).replace(/\r\n?/g, "\n").trim();
  // Split by code point, because a message cannot encode half of a surrogate pair.
  const characters = Array.from(text);
  const limit = quotedCharacters[stream];
  return characters.length > limit ? `…${characters.slice(-limit).join("")}` : text;
}
