/** RPC handlers that list and inspect a job's runs, find a tag, and return a run's code. */
import { WeirError } from "../../../lib/errors.ts";
import { decode } from "../../../lib/codec/schema.ts";
import type { LineageId } from "../../../lib/ids.ts";
import { holderOf, pageRuns } from "../../../rpc/protocol/lineage/history.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { uidOf } from "../../../rpc/protocol/namespace.ts";
import { inspectRun } from "../../lineage/run-inspection.ts";
import { maySee, viewerOf, visibleLineage } from "../../lineage/visibility.ts";
import type { TimeSlice } from "../../runtime/time-slice.ts";
import { runHoldRange } from "../../state/core/keys.ts";
import { storedId } from "../../state/core/model.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { codeFilesOf } from "../../state/lineage/job-code.ts";
import { Experiments } from "../../state/lineage/experiments.ts";
import { originOf, versionsOf } from "../../state/lineage/outputs.ts";
import { replayOf, runByTag } from "../../state/lineage/runs.ts";
import { type MasterParts, type MasterServer, readBarrier } from "../context.ts";
import {
  droppedManifestReason,
  filesAmong,
  inputPageCount,
  inputPageOf,
} from "../../state/lineage/inputs.ts";

/** More holds than a tag can have: one for each upstream job. */
const maxHolds = 100_000;

export function serveHistory(server: MasterServer, parts: MasterParts, time: TimeSlice): void {
  const { metastore } = parts;

  server.handle(masterApi.lineageRuns, async (request, { signal, principal }) => {
    const { lineage, before = Number.MAX_SAFE_INTEGER, caller } = request;
    await readBarrier(parts, "linearizable", { signal });
    const record = visibleLineage(metastore, viewerOf(principal, caller), lineage);
    const job = originOf(lineage, record);
    const experiments = new Experiments(metastore, job);
    const ids = experiments.ids.filter((id) => id < before);
    const page = ids.slice(-pageRuns).reverse();
    const runs = page.map((id) => experiments.describe(id)!);
    const { current, pending: newest = current } = versionsOf(metastore, lineage, record) ?? {};
    return { runs, next: ids.length > pageRuns ? page.at(-1) : undefined, newest, job };
  });

  server.handle(masterApi.findRuns, async ({ links, caller }, { signal, principal }) => {
    await readBarrier(parts, "linearizable", { signal });
    const viewer = viewerOf(principal, caller);
    const found = [];
    let last: { job: LineageId; experiments: Experiments } | undefined;
    for (const { job, run } of links.slice(0, pageRuns)) {
      if (last?.job !== job) {
        await time.rest(signal);
        last = { job, experiments: new Experiments(metastore, job) };
      }
      const { owner } = last.experiments;
      const isVisible = owner !== undefined && maySee(viewer, { owner });
      found.push({ run: isVisible ? last.experiments.describe(run) : undefined });
    }
    return { found };
  });

  server.handle(masterApi.inspectRun, async ({ lineage, caller }, { signal, principal }) => {
    await readBarrier(parts, "linearizable", { signal });
    const record = visibleLineage(metastore, viewerOf(principal, caller), lineage);
    return inspectRun(metastore, lineage, record, () => time.rest(signal));
  });

  server.handle(masterApi.lineageInputs, async (request, { signal, principal }) => {
    const { lineage, page, caller } = request;
    await readBarrier(parts, "linearizable", { signal });
    const record = visibleLineage(metastore, viewerOf(principal, caller), lineage);
    const run = replayOf(metastore, record);
    if (run === undefined) return { files: [], next: undefined };
    const dropped = record.committed ? droppedManifestReason(run) : undefined;
    if (dropped !== undefined)
      throw new WeirError("NotFound", `Cannot list the inputs of run ${lineage}: ${dropped}`);
    const files = filesAmong(inputPageOf(metastore, run, page));
    return {
      files: files.map((file) => ({ ...file, object: undefined })),
      next: page + 1 < inputPageCount(run) ? page + 1 : undefined,
    };
  });

  server.handle(masterApi.findRunTag, async ({ tag, of, caller }, { signal, principal }) => {
    await readBarrier(parts, "linearizable", { signal });
    const viewer = viewerOf(principal, caller);
    const owner =
      of === undefined
        ? { uid: uidOf(caller) ?? 0, isAdmin: caller === "superuser" }
        : visibleLineage(metastore, viewer, of).owner;
    const rows = await metastore.iterate(runHoldRange(owner, tag), maxHolds);
    const held = rows.map(([key, value]) => decode(storedId, value, key) as LineageId);
    const lineage = holderOf(tag) === undefined ? runByTag(metastore, owner, tag) : undefined;
    // All these versions have one owner, so one check covers them.
    const first = lineage ?? held[0];
    const isVisible = first !== undefined && maySee(viewer, lineageOf(metastore, first));
    return isVisible ? { lineage, held } : { lineage: undefined, held: [] };
  });

  server.handle(masterApi.lineageCode, async ({ lineage, caller }, { signal, principal }) => {
    await readBarrier(parts, "linearizable", { signal });
    const record = visibleLineage(metastore, viewerOf(principal, caller), lineage);
    return { files: codeFilesOf(metastore, record) };
  });
}
