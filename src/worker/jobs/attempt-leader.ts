/** The calls that a running attempt makes to the leader (rpc/protocol/lineage/job-files.ts). */
import type { InodeId } from "../../lib/ids.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { CodeFile } from "../../rpc/protocol/lineage/job-code.ts";
import type {
  InputLayout,
  OutputPage,
  SourceFile,
  StoredFile,
} from "../../rpc/protocol/lineage/job-files.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { RunJobTask } from "../../rpc/protocol/tasks.ts";

/**
 * RPC timeout. It outlasts an election, so that a leader change does not lose a finished job's
 * result.
 */
const deadlineMs = 60_000;

export interface AttemptLeader {
  /** Locates the inputs that are single files (page 0), or those of the directories and globs. */
  inputPage(page: number): Promise<{ files: readonly InputLayout[]; last: boolean }>;
  /**
   * Fetches the job's code files. Their content is left out of the task message to keep it small.
   */
  codeFiles(): Promise<readonly CodeFile[]>;
  /** Yields the entries of an output that the attempt copies from an earlier run. */
  sourceFiles(output: number): AsyncIterable<SourceFile>;
  beginOutputs(page: OutputPage): Promise<readonly (InodeId | undefined)[]>;
  finishOutputs(files: readonly StoredFile[], durationMs: number): Promise<void>;
}

export function attemptLeader(
  masters: Pick<MasterConnection, "call">,
  { lineage, epoch, job }: RunJobTask,
  signal: AbortSignal,
): AttemptLeader {
  const limits = { deadlineMs, idempotent: true, signal };
  return {
    inputPage: (page) => masters.call(masterApi.jobInputs, { lineage, epoch, page }, limits),
    async *sourceFiles(output) {
      for (let from = 0; ;) {
        const request = { lineage, epoch, output, from };
        const { files, last } = await masters.call(masterApi.sourceFiles, request, limits);
        yield* files;
        if (last) return;
        from += files.length;
      }
    },
    async codeFiles() {
      if (job.code === undefined || job.code.files.length === 0) return [];
      return (await masters.call(masterApi.jobCode, { lineage, epoch }, limits)).files;
    },
    async beginOutputs(page) {
      const request = { lineage, epoch, ...page };
      return (await masters.call(masterApi.beginOutputs, request, limits)).inodes;
    },
    async finishOutputs(files, durationMs) {
      await masters.call(masterApi.finishOutputs, { lineage, epoch, files, durationMs }, limits);
    },
  };
}
