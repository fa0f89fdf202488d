/** Records the leader terms and restores that identify a history (rpc/protocol/cluster-history.ts). */
import {
  type ClusterHistory,
  maxTerms,
  type TermStart,
} from "../../../rpc/protocol/cluster-history.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import type { Context } from "../context/context.ts";
import { termsKey } from "../core/keys.ts";
import { terms as termsSchema } from "../core/model.ts";
import { clusterOf } from "../core/queries.ts";
import type { PointReader } from "../../metastore/types.ts";

/** Records the start of a leader term. A leader serves no call before this is applied. */
export function beginTerm({ state, index }: Context, command: CommandOf<"beginTerm">): void {
  const known = state.read(termsSchema, termsKey) ?? [];
  const earliestMs = Math.min((known.at(-1)?.startedMs ?? 0) + 1, Number.MAX_SAFE_INTEGER);
  const startedMs = Math.max(command.startedMs, earliestMs);
  const all = [...known, { term: command.term, index, startedMs }];
  state.write(termsSchema, termsKey, all.slice(-maxTerms));
}

export function latestTermOf(reader: PointReader): TermStart | undefined {
  return reader.read(termsSchema, termsKey)?.at(-1);
}

/** Returns the history up to `appliedIndex`, or undefined before the cluster's first term. */
export function historyOf(reader: PointReader, appliedIndex: number): ClusterHistory | undefined {
  const [cluster, terms] = [clusterOf(reader), reader.read(termsSchema, termsKey)];
  if (cluster === undefined || terms === undefined) return undefined;
  return { clusterId: cluster.clusterId, restoredAt: cluster.restoredAt ?? 0, terms, appliedIndex };
}
