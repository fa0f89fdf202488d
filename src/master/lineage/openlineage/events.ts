/**
 * Describes job attempts as OpenLineage run events (https://openlineage.io/spec/2-0-2). Pure.
 *
 * Invariant: an event has no command line, variable, label, code or job output, not even in an error
 * message, because any of them may contain secrets.
 */
import { createHash } from "node:crypto";
import type { LineageId, WriteId } from "../../../lib/ids.ts";
import type { Lineage } from "../../state/core/records/lineage.ts";

export type EventType = "START" | "COMPLETE" | "FAIL" | "ABORT";

export interface ObservedAttempt {
  readonly id: LineageId;
  readonly epoch: WriteId;
  readonly record: Lineage;
}

export interface EventSource {
  /** Differs between clusters, and after a restore, which may issue an epoch again. */
  readonly clusterId: string;
  readonly clusterName: string;
  /** The namespace of jobs. Default: that of data sets, `weir://CLUSTER`. */
  readonly namespace: string | undefined;
}

const spec = "https://openlineage.io/spec";
const producer = "urn:weir:master";

export function runEventOf(
  eventType: EventType,
  { id, epoch, record }: ObservedAttempt,
  source: EventSource,
  time: Date,
) {
  const namespace = `weir://${encodeURIComponent(source.clusterName)}`;
  const dataSet = (path: string) => ({ namespace, name: textOf(path) });
  const { owner, inputs, outputs } = record;
  const name = record.name ?? textOf(outputs[0]!.path);
  const { exitCode } = record.attempts.find((each) => each.epoch === epoch) ?? {};
  const failure = exitCode ? `The job exited with status ${exitCode}` : "The job failed";
  const errorMessage = facet("1-0-1", "ErrorMessageRunFacet", {
    message: `${failure}; see weir lineage show ${id}`,
    programmingLanguage: "unknown",
  });
  return {
    eventType,
    eventTime: time.toISOString(),
    producer,
    schemaURL: `${spec}/2-0-2/OpenLineage.json#/$defs/RunEvent`,
    run: {
      runId: runIdOf(source.clusterId, epoch),
      facets: eventType === "FAIL" ? { errorMessage } : {},
    },
    job: {
      namespace: source.namespace ?? namespace,
      // Job names are unique only among the jobs of one user.
      name: owner.isAdmin ? name : `uid-${owner.uid}.${name}`,
    },
    inputs: inputs.map(({ path }) => dataSet(path)),
    outputs: outputs.map(({ path, size, files: fileCount = 1 }) => {
      if (eventType !== "COMPLETE") return dataSet(path);
      const counts = { size, fileCount };
      const outputStatistics = facet("1-0-2", "OutputStatisticsOutputDatasetFacet", counts);
      return { ...dataSet(path), outputFacets: { outputStatistics } };
    }),
  };
}

function facet<Fields>(version: string, name: string, fields: Fields) {
  const _schemaURL = `${spec}/facets/${version}/${name}.json#/$defs/${name}`;
  return { _producer: producer, _schemaURL, ...fields };
}

/** Returns a name-based UUID (RFC 9562, version 8), so that every leader derives the same id. */
function runIdOf(clusterId: string, epoch: WriteId): string {
  const hex = createHash("sha256").update(`${clusterId}/${epoch}`).digest("hex");
  return hex.replace(/^(.{8})(.{4}).(.{3}).(.{3})(.{12}).*/, "$1-$2-8$3-8$4-$5");
}

function textOf(path: string): string {
  return Buffer.from(path, "latin1").toString("utf8");
}
