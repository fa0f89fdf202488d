/** The calls that a running attempt makes to the leader (rpc/protocol/lineage/job-files.ts). */
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { OutputPage, StoredFile } from "../../rpc/protocol/lineage/job-files.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { RunJobTask } from "../../rpc/protocol/tasks.ts";

/**
 * RPC timeout. It outlasts an election, so that a leader change does not lose a finished job's
 * result.
 */
const deadlineMs = 60_000;

export type AttemptLeader = ReturnType<typeof attemptLeader>;

export function attemptLeader(
  masters: Pick<MasterConnection, "call">,
  { lineage, epoch, job }: RunJobTask,
  signal: AbortSignal,
) {
  const limits = { deadlineMs, idempotent: true, signal };
  return {
    /** Locates the inputs that are single files (page 0), or those of the directories and globs. */
    inputPage: (page: number) =>
      masters.call(masterApi.jobInputs, { lineage, epoch, page }, limits),
    /** Yields the entries of an output that the attempt copies from an earlier run. */
    async *sourceFiles(output: number) {
      for (let from = 0; ;) {
        const request = { lineage, epoch, output, from };
        const { files, last } = await masters.call(masterApi.sourceFiles, request, limits);
        yield* files;
        if (last) return;
        from += files.length;
      }
    },
    /** Fetches the job's code files. Their content is left out of the task message to keep it small. */
    async codeFiles() {
      if (job.code === undefined || job.code.files.length === 0) return [];
      return (await masters.call(masterApi.jobCode, { lineage, epoch }, limits)).files;
    },
    async beginOutputs(page: OutputPage) {
      const request = { lineage, epoch, ...page };
      return (await masters.call(masterApi.beginOutputs, request, limits)).inodes;
    },
    async finishOutputs(files: readonly StoredFile[], durationMs: number) {
      await masters.call(masterApi.finishOutputs, { lineage, epoch, files, durationMs }, limits);
    },
  };
}
