/**
 * Predicts the consequences of losing a worker, by running the real recovery planner as if that
 * worker's replicas were gone.
 */
import { undefinedOn, WeirError } from "../../../lib/errors.ts";
import type { InodeId, LineageId, WorkerId } from "../../../lib/ids.ts";
import type { LossImpact } from "../../../rpc/protocol/lineage/status.ts";
import type { LineageNode } from "../../../rpc/protocol/lineage/jobs.ts";
import { filesHeldBy } from "../../reads/listings.ts";
import type { Lineage } from "../../state/core/records/lineage.ts";
import { inodeOf, pathOf } from "../../state/core/queries.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { nodeOf } from "../graph.ts";
import type { Inspection } from "../job-statuses.ts";
import { RecoverySurvey } from "./survey.ts";

const maxFiles = 20_000;
const maxExamples = 100;

/**
 * Returns the files that would be lost or recomputed if `worker` died, and the jobs to rerun. The
 * result covers all users, so only admins may see it.
 */
export async function lossImpactOf(
  { reader, layouts, versions, rest }: Inspection,
  worker: WorkerId,
): Promise<LossImpact> {
  // Remember the files found unrecoverable and the jobs already planned, so that later files do not
  // traverse them again. A long chain of jobs would otherwise take quadratic time.
  const unrecoverable = new Set<InodeId>();
  const steps = new Map<LineageId, LineageNode>();
  const survey = new RecoverySurvey({
    reader,
    rest,
    versions,
    formerLayoutOf: (inode, input, max) => layouts.formerLayoutOf(inode, input, max),
    isMissing: async (inode) => {
      if (unrecoverable.has(inode)) throw new WeirError("Lost", `Cannot rebuild inode ${inode}`);
      await rest();
      return (
        (await layouts.isMissing(inode, undefined, worker).catch(undefinedOn("NotFound"))) === true
      );
    },
  });
  const none = () => ({ files: 0, bytes: 0, examples: [] as { path: string; size: number }[] });
  const [recomputed, lost] = [none(), none()];
  let examined = 0;
  for await (const inode of filesHeldBy(reader, worker)) {
    if (++examined > maxFiles) break;
    await rest();
    const [file, path] = [inodeOf(reader, inode), pathOf(reader, inode)];
    if (file === undefined || path === undefined) continue;
    const found = await survey
      .plan([inode], (id) => steps.has(id), { isQuick: true })
      .catch(undefinedOn("Lost"));
    if (found?.isWhole === true) continue;
    const isDoubtful = found?.steps.some(({ lineage }) =>
      hasFailedRerun(lineageOf(reader, lineage)),
    );
    const plan = isDoubtful === true ? undefined : found;
    if (plan === undefined) unrecoverable.add(inode);
    for (const { lineage, after } of plan?.steps ?? []) {
      const record = lineageOf(reader, lineage);
      if (record !== undefined) steps.set(lineage, nodeOf(reader, "admin", lineage, record, after));
    }
    const total = plan === undefined ? lost : recomputed;
    total.bytes = Math.min(total.bytes + file.size, Number.MAX_SAFE_INTEGER);
    if (++total.files <= maxExamples) total.examples.push({ path, size: file.size });
  }
  return { recomputed, lost, steps: [...steps.values()], more: examined > maxFiles };
}

/**
 * Returns whether a job's last rerun failed or gave another result. The history also shows this
 * after that result was accepted, when a further rerun would probably differ again.
 */
function hasFailedRerun(record: Lineage | undefined): boolean {
  if (record === undefined) return false;
  const last = record.attempts.at(-1);
  const hasDiffered = last?.exitCode === 0 && last.error !== undefined;
  return hasDiffered || record.diverged !== undefined || record.state === "failed";
}
