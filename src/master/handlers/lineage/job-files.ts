/** RPC handlers through which a worker fetches a running job's inputs and reports its outputs. */
import { WeirError } from "../../../lib/errors.ts";
import type { LineageId, WriteId } from "../../../lib/ids.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { layoutPageExtents } from "../../../rpc/protocol/types/layouts.ts";
import { unwrap } from "../../../rpc/protocol/command-result.ts";
import type { RpcServer } from "../../../rpc/tcp/server.ts";
import { shownPath } from "../../lineage/attempt-verdict.ts";
import type { Lineage } from "../../state/core/records/lineage.ts";
import { inodeOf } from "../../state/core/queries.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { inputPageCount, inputPageOf } from "../../state/lineage/inputs.ts";
import { entriesOf, inodesToStore, pathBelow } from "../../state/lineage/outputs.ts";
import type { MasterParts } from "../context.ts";
import { replayOf, sourceOf } from "../../state/lineage/runs.ts";
import { inputPageFiles } from "../../../rpc/protocol/lineage/inputs.ts";

/**
 * Error codes that do not count as a failure of the job, because a retry may succeed. Any other
 * error would recur on every attempt.
 */
const transientCodes: readonly string[] = ["Stale", "Busy", "Unavailable"];

export function serveJobFiles(server: RpcServer, parts: MasterParts): void {
  const { metastore, proposer } = parts;

  const running = ({ lineage, epoch }: { lineage: LineageId; epoch: WriteId }): Lineage => {
    const record = lineageOf(metastore, lineage);
    if (record?.running?.epoch === epoch) return record;
    throw new WeirError("Stale", `Cannot continue attempt ${epoch}: it is no longer running`);
  };

  const propose = async (
    command: CommandOf<"stageOutputs" | "fillOutputs">,
    signal: AbortSignal,
  ): Promise<void> => {
    const result = (await proposer.propose([command], signal))[0]!;
    if (result.ok) return;
    // Report a lease conflict as `Busy`, because that code makes the worker retry the call.
    const code = result.code === "LeaseConflict" ? "Busy" : result.code;
    const refusal = { ...result, code: transientCodes.includes(code) ? code : "JobFailed" };
    unwrap(refusal, "Cannot store the job's outputs");
  };

  server.handle(masterApi.jobInputs, async ({ page, ...attempt }, { signal }) => {
    const { recovery } = await parts.leader(signal);
    const own = running(attempt);
    const record = own.history?.isRerun === true ? replayOf(metastore, own) : own;
    if (record === undefined)
      throw new WeirError("Stale", "Cannot list inputs: the run was deleted");
    const recorded = inputPageOf(metastore, record, page);
    const maxExtents = Math.ceil(layoutPageExtents / recorded.length);
    const files = recorded.map(async (file) => {
      const { input, path, mode, linkedPath } = file;
      if (file.isDirectory === true) return { input, path, layout: undefined, linkedPath };
      const source = await recovery.inputSource(record, file, maxExtents);
      if (source !== undefined) return { input, path, mode, ...source };
      const reason = "it was changed or lost after the job had started";
      throw new WeirError("Stale", `Cannot read the input ${shownPath(file.path)}: ${reason}`);
    });
    return { files: await Promise.all(files), last: page + 1 >= inputPageCount(record) };
  });

  server.handle(masterApi.sourceFiles, async ({ output, from, ...attempt }, { signal }) => {
    const { recovery } = await parts.leader(signal);
    const record = running(attempt);
    const root = sourceOf(metastore, record)?.outputs[output];
    const gone = (path: string) =>
      new WeirError("Stale", `Cannot copy ${shownPath(path)}: it was changed or lost meanwhile`);
    if (root === undefined) throw gone(record.outputs[output]?.path ?? "");
    const entries =
      root.kind === undefined
        ? [{ path: "", inode: root.inode }]
        : [...entriesOf(metastore, root, from, from + inputPageFiles)];
    const maxExtents = Math.ceil(layoutPageExtents / Math.max(1, entries.length));
    const files = entries.map(async ({ path, inode }) => {
      const node = inodeOf(metastore, inode);
      if (node && node.kind !== "file") return { path, layout: undefined, target: node.target };
      const layout = await recovery.sourceLayout(record.history!.source!, inode, maxExtents);
      if (layout === undefined) throw gone(path === "" ? root.path : pathBelow(root.path, path));
      return { path, layout, target: undefined };
    });
    return { files: await Promise.all(files), last: entries.length < inputPageFiles };
  });

  server.handle(masterApi.beginOutputs, async ({ differs, ...page }, { signal }) => {
    await parts.leader(signal);
    if (differs || !running(page).committed) {
      await propose({ kind: "stageOutputs", ...page }, signal);
    }
    const range = { ...page, count: page.entries.length };
    return { inodes: inodesToStore(metastore, page.lineage, running(page), range) };
  });

  server.handle(masterApi.finishOutputs, async ({ durationMs, ...page }, { signal }) => {
    const { checkpoints } = await parts.leader(signal);
    const replicas = checkpoints.writeReplicasFor(page.lineage, durationMs);
    const wanted = replicas > 1 ? replicas : undefined;
    await propose({ kind: "fillOutputs", ...page, wanted }, signal);
    return {};
  });
}
