/** `weir lineage ls`. */
import { jobOf } from "../../../api/lineage.ts";
import type { WeirClient } from "../../../client/client.ts";
import { declaredPath } from "../../../client/lineage/incremental-runs/definition.ts";
import { batchesFrom } from "../../../lib/collections/batches.ts";
import { quoteName } from "../../../lib/printable.ts";
import type { LineageInfo } from "../../../rpc/protocol/lineage/jobs.ts";
import type { Connected } from "../../context.ts";
import { printTable } from "../../format/listing.ts";
import { countText } from "../../format/output.ts";
import { showPath } from "../../paths.ts";
import { printNotice } from "../../progress/progress.ts";

/** To find the stale jobs, the client holds the graph of all jobs in memory. */
const maxSurveyed = 20_000;

export async function listJobs(
  { client, context, output }: Connected,
  labels: Readonly<Record<string, string>> | undefined,
): Promise<void> {
  const isSurveyed = !output.json && !(await hasTooManyJobs(client));
  if (!output.json && !isSurveyed) {
    const reason = `there are over ${countText(maxSurveyed)} jobs. Hint: weir repro --dry-run PATH`;
    printNotice(context.stderr, `weir: warning: stale jobs are not marked, because ${reason}`);
  }
  const jobs = async function* () {
    const size = isSurveyed ? maxSurveyed : 1000;
    for await (const batch of batchesFrom(client.lineages.all(labels), size)) {
      const ids = batch.map(({ id }) => id);
      const states = output.json
        ? undefined
        : await (isSurveyed ? client.jobs.states(ids) : client.lineages.conditions(ids));
      yield* batch.map((job) => ({ job, state: states?.get(job.id) ?? job.state }));
    }
  };
  await printTable(output, jobs(), {
    headings: ["LINEAGE", "NAME", "STATE", "OUTPUTS", "INPUTS", "JOB"],
    rows: ({ job, state }) => [rowOf(job, state)],
    json: ({ job }) => jobOf(job),
  });
}

async function hasTooManyJobs(client: WeirClient): Promise<boolean> {
  let count = 0;
  for await (const batch of batchesFrom(client.lineages.all(), 1000))
    if ((count += batch.length) > maxSurveyed) return true;
  return false;
}

function rowOf({ id, name, outputs, inputs, job }: LineageInfo, state: string) {
  const words = (all: readonly string[]) => all.map(quoteName).join(" ");
  return [
    id,
    name ?? "-",
    state,
    words(outputs.map(declaredPath).map(showPath)),
    words(inputs.map(declaredPath).map(showPath)) || "-",
    words(job.argv),
  ];
}
