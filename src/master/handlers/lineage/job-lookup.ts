/** RPC handlers that find a job by its name or outputs, and check that its outputs are in place. */
import { WeirError } from "../../../lib/errors.ts";
import type { LineageId } from "../../../lib/ids.ts";
import { validateJobPaths } from "../../../rpc/protocol/lineage/job-validation.ts";
import type { OutputChanges } from "../../../rpc/protocol/lineage/status.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { ownsJob } from "../../../rpc/protocol/lineage/jobs.ts";
import { uidOf } from "../../../rpc/protocol/namespace.ts";
import { maySee, viewerOf, visibleLineage } from "../../lineage/visibility.ts";
import type { TimeSlice } from "../../runtime/time-slice.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { lineageByName, outputFilesOf, versionsOf } from "../../state/lineage/outputs.ts";
import { resolvePath } from "../../state/namespace/path-walk.ts";
import { type MasterParts, type MasterServer, readBarrier } from "../context.ts";

const maxShownChanges = 20;

export function serveJobLookup(server: MasterServer, parts: MasterParts, time: TimeSlice): void {
  const { metastore } = parts;

  server.handle(masterApi.findLineage, async ({ name, outputs, caller }, { signal, principal }) => {
    const problem = validateJobPaths(outputs);
    if (problem !== undefined) {
      throw new WeirError("InvalidArgument", `Cannot find the job: ${problem}`);
    }
    const viewer = viewerOf(principal, caller);
    await readBarrier(parts, "linearizable", { signal });
    const newestOwn = (id: LineageId | undefined) => {
      const record = id && lineageOf(metastore, id);
      if (!record || !maySee(viewer, record)) return undefined;
      if (!ownsJob(caller, record.owner)) return undefined;
      const versions = versionsOf(metastore, id, record);
      return versions?.pending ?? versions?.current;
    };
    const owner = { uid: uidOf(caller) ?? 0, isAdmin: caller === "superuser" };
    let lineage = name === undefined ? undefined : newestOwn(lineageByName(metastore, owner, name));
    for (const path of outputs) {
      if (lineage !== undefined) break;
      await time.rest(signal);
      const at = resolvePath(metastore, path, { caller, follow: false });
      if (at.found) lineage = newestOwn(at.inode.lineage?.producer);
    }
    return { lineage, caller };
  });

  server.handle(masterApi.outputChanges, async ({ lineage, caller }, { signal, principal }) => {
    await readBarrier(parts, "linearizable", { signal });
    const { outputs } = visibleLineage(metastore, viewerOf(principal, caller), lineage);
    const changes: OutputChanges["changes"][number][] = [];
    let count = 0;
    const resolve = (path: string) => resolvePath(metastore, path, { caller, follow: false });
    for (const output of outputs) {
      const files = resolve(output.path).found ? outputFilesOf(metastore, [output]) : [output];
      for (const { path, inode } of files) {
        await time.rest(signal);
        const at = resolve(path);
        // Also compare the producer: a write to an output clears it, so a match shows that the
        // file still has the job's content.
        if (at.found && at.inode.id === inode && at.inode.lineage?.producer === lineage) continue;
        if (count++ < maxShownChanges)
          changes.push({ path, change: at.found ? "modified" : "removed" });
      }
    }
    return { changes, count };
  });
}
