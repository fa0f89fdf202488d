/** RPC handlers that read the logs of jobs. Only a job's owner and admins may. */
import { WeirError } from "../../../lib/errors.ts";
import type { WriteId } from "../../../lib/ids.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { logSourceOf } from "../../lineage/logs/watches.ts";
import { maySee, viewerOf, visibleLineage } from "../../lineage/visibility.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Lineage } from "../../state/core/records/lineage.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { confirmedLeader, type MasterParts, type MasterServer } from "../context.ts";
import { visibleAttempt } from "./saved-files.ts";

export function serveJobLogs(server: MasterServer, parts: MasterParts): void {
  server.handle(masterApi.jobLog, async (request, { signal, principal }) => {
    const { lineage, epoch, offset, watch, place, caller } = request;
    const viewer = viewerOf(principal, caller);
    const { jobLogs, watches } = await confirmedLeader(parts, signal);
    const kept = place && visibleAttempt(parts.metastore, viewer, { place, epoch });
    // A watch has only attempts that its viewer may see.
    const source =
      (kept && { ...kept, path: place.path }) ??
      (watch === undefined ? undefined : watches.sourceOf(viewer, watch, epoch)) ??
      sourceOf(parts.metastore, visibleLineage(parts.metastore, viewer, lineage), epoch);
    if (source === undefined) {
      const reason = `lineage ${lineage} has no such attempt. Hint: weir lineage show lists them`;
      throw new WeirError("NotFound", `Cannot read the log of attempt ${epoch}: ${reason}`);
    }
    const record = lineageOf(parts.metastore, lineage);
    const hasEnded = !maySee(viewer, record) || record!.running?.epoch !== epoch;
    const { name, path } = source;
    return { ...(await jobLogs.read(source, offset, signal)), hasEnded, name, path };
  });

  server.handle(masterApi.watchedAttempts, async (request, { signal, principal }) => {
    const { watches } = await parts.leader(signal);
    return watches.page(viewerOf(principal, request.caller), request);
  });
}

/** An attempt that only copied outputs has the log of the attempt that computed them. */
function sourceOf(reader: PointReader, record: Lineage, epoch: WriteId) {
  const own = logSourceOf(record, epoch);
  const id = record.committed ? record.history?.original : undefined;
  const original = own !== undefined && own.logPath === undefined && id && lineageOf(reader, id);
  if (!original) return own;
  const first = original.attempts.find(({ exitCode, error }) => exitCode === 0 && !error);
  return (first && logSourceOf(original, first.epoch)) ?? own;
}
