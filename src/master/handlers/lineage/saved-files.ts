/** RPC handlers for the kept attempts of jobs. Only a job's owner and admins may read them. */
import { decode } from "../../../lib/codec/schema.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { WriteId } from "../../../lib/ids.ts";
import { savedPath } from "../../../lib/reserved-names.ts";
import {
  type JobPlace,
  type KeptAttempt,
  type KeptAttempts,
  keptAttempts,
} from "../../../rpc/protocol/lineage/saved-files.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { type Actor, uidOf } from "../../../rpc/protocol/namespace.ts";
import { maySee, type Viewer, viewerOf } from "../../lineage/visibility.ts";
import { withdrawnRunsOf } from "../../lineage/withdrawn-runs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { keysOf } from "../../reads/listings.ts";
import type { TimeSlice } from "../../runtime/time-slice.ts";
import { allKeptAttemptsRange, keptAttemptsKey, keptAttemptsRange } from "../../state/core/keys.ts";
import { keptAttemptsOf } from "../../state/lineage/records.ts";
import { confirmedLeader, type MasterParts, type MasterServer, readBarrier } from "../context.ts";

/** A name has several rows only if the job's first output has changed between failures. */
const maxRows = 100;

export function serveSavedFiles(server: MasterServer, parts: MasterParts, time: TimeSlice): void {
  const { metastore, proposer } = parts;

  /** Yields the caller's own rows or, with `isOfAll`, all that the viewer may see. */
  async function* rowsOf(viewer: Viewer, caller: Actor, isOfAll: boolean, signal: AbortSignal) {
    const own = keptAttemptsRange({ uid: uidOf(caller) ?? 0, isAdmin: caller === "superuser" });
    const range = viewer === "admin" && isOfAll ? allKeptAttemptsRange : own;
    for await (const [key, value] of keysOf(metastore, range)) {
      // A sweep that has failed leaves a row for each job, and every open dashboard polls for them.
      await time.rest(signal);
      const row = decode(keptAttempts, value, key);
      if (maySee(viewer, { owner: row.place })) yield row;
    }
  }

  server.handle(masterApi.withdrawnRuns, async ({ caller }, call) => {
    await readBarrier(parts, "linearizable", call);
    const viewer = viewerOf(call.principal, caller);
    return withdrawnRunsOf(metastore, rowsOf(viewer, caller, true, call.signal));
  });

  server.handle(masterApi.keptAttempts, async ({ name, lineage, caller }, call) => {
    const viewer = viewerOf(call.principal, caller);
    await readBarrier(parts, "linearizable", call);
    const matches = (each: KeptAttempt) =>
      name === undefined ? each.lineage === lineage : each.name === name;
    const jobs: KeptAttempts[] = [];
    for await (const row of rowsOf(viewer, caller, name === undefined, call.signal))
      if (row.attempts.some(matches)) jobs.push(row);
    jobs.sort((one, other) => one.attempts.at(-1)!.epoch - other.attempts.at(-1)!.epoch);
    return { jobs: jobs.slice(-maxRows) };
  });

  server.handle(masterApi.readSaved, async (request, { signal, principal }) => {
    const { set, object, offset, epoch, caller } = request;
    const { jobLogs } = await confirmedLeader(parts, signal);
    const attempt = visibleAttempt(metastore, viewerOf(principal, caller), request);
    if (attempt !== undefined)
      return jobLogs.readSaved(savedPath(attempt.logPath, set, object), offset, signal);
    const reason = "they are no longer kept, or belong to another user";
    throw new WeirError("NotFound", `Cannot read the files of attempt ${epoch}: ${reason}`);
  });

  server.handle(masterApi.keepCheckpoint, async ({ lineage, epoch, place }, { signal }) => {
    await confirmedLeader(parts, signal);
    const known = keptAttemptsOf(metastore, place).find((each) => each.epoch === epoch);
    // Only an attempt's first checkpoint costs a log entry.
    if (known?.hasCheckpoint === true) return { isKept: true };
    const [result] = await proposer.propose([{ kind: "keepCheckpoint", lineage, epoch }], signal);
    if (result!.ok) return { isKept: true };
    if (result!.code === "Stale" || result!.code === "NotFound") return { isKept: false };
    throw new WeirError("Unavailable", `Cannot keep the checkpoint: ${result!.detail}`);
  });
}

/** Returns a kept attempt, unless the viewer may not see it. */
export function visibleAttempt(
  reader: PointReader,
  viewer: Viewer,
  { place, epoch }: { readonly place: JobPlace; readonly epoch: WriteId },
): KeptAttempt | undefined {
  // The stored owner decides, not the one in the request.
  const row = reader.read(keptAttempts, keptAttemptsKey(place));
  if (row === undefined || !maySee(viewer, { owner: row.place })) return undefined;
  return row.attempts.find((each) => each.epoch === epoch);
}
