/**
 * Finds the failures that no job's record shows. A failed `weir run` removes the version that it has
 * recorded, and only the kept attempt tells of it.
 */
import type { LineageId } from "../../lib/ids.ts";
import type {
  JobPlace,
  KeptAttempts,
  WithdrawnRun,
} from "../../rpc/protocol/lineage/saved-files.ts";
import type { PointReader } from "../metastore/types.ts";
import { lineageOf } from "../state/core/lineage-queries.ts";
import { lineageByName, versionsOf } from "../state/lineage/outputs.ts";
import { producerAt } from "./graph.ts";

const maxRuns = 200;

/** Returns each job's last failure among `rows`, unless it has a record or a later version. */
export async function withdrawnRunsOf(
  reader: PointReader,
  rows: AsyncIterable<KeptAttempts>,
): Promise<{ runs: WithdrawnRun[]; more: boolean }> {
  const newest = new Map<string, WithdrawnRun>();
  for await (const { place, attempts } of rows) {
    const last = attempts.findLast(({ failure }) => failure !== undefined);
    if (last === undefined || lineageOf(reader, last.lineage) !== undefined) continue;
    const { lineage, epoch, name, startedWallMs } = last;
    const remaining = newestVersionAt(reader, place, name);
    // A named job has several rows if its first output has changed. No name is an absolute path.
    const job = `${place.isAdmin ? "admin" : place.uid} ${name ?? place.path}`;
    if (lineage < Math.max(remaining ?? 0, newest.get(job)?.lineage ?? 0)) continue;
    const { exitCode, durationMs } = last.failure!;
    const { path } = place;
    newest.set(job, { lineage, epoch, name, path, exitCode, durationMs, startedWallMs, remaining });
  }
  const runs = [...newest.values()].sort((one, other) => other.epoch - one.epoch);
  return { runs: runs.slice(0, maxRuns), more: runs.length > maxRuns };
}

/** Finds the owner's job as `weir run` does: by its name, or else by its output. */
function newestVersionAt(
  reader: PointReader,
  place: JobPlace,
  name: string | undefined,
): LineageId | undefined {
  const named = name === undefined ? undefined : lineageByName(reader, place, name);
  if (named !== undefined) return named;
  const id = producerAt(reader, place.path);
  const record = id && lineageOf(reader, id);
  if (record?.owner.isAdmin !== place.isAdmin) return undefined;
  if (!place.isAdmin && record.owner.uid !== place.uid) return undefined;
  const versions = versionsOf(reader, id!, record);
  return versions?.pending ?? versions?.current;
}
