/**
 * Enforces quotas on unpublished job outputs: those of a running attempt (staged), and those of a
 * rerun that differ from the recorded ones (diverged). Together they must fit each quota that
 * covers the paths where they will be published. They are counted separately from published files.
 * Otherwise an output that fills its quota would leave no space for its own replacement.
 *
 * Invariant: an output stays charged to the same directories until it is published or discarded,
 * even if its future path is moved or removed.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { StagedResult } from "../../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, refuse } from "../context/context.ts";
import { outputChargeKey, outputUsageKey } from "../core/keys.ts";
import type { Link } from "../core/model.ts";
import type { Lineage } from "../core/records/lineage.ts";
import { ancestorsOf, inodeOf, pathOf } from "../core/queries.ts";
import { lineageOf } from "../core/lineage-queries.ts";
import { quotaOf } from "../core/path-policies.ts";
import { type OutputCharge, outputCharge, outputUsage } from "../core/output-rows.ts";
import { occupantOf, outputTreeOf, outputLinkOf } from "./outputs.ts";

/**
 * Counts a staged output's current size against the quotas on its future path. Fails with
 * `QuotaExceeded` if it does not fit.
 */
export function chargeOutput(
  context: Context,
  record: Lineage,
  { index, output: { inode } }: StagedResult["outputs"][number],
): void {
  if (!context.usage.hasQuotas) return;
  const { state } = context;
  const directories =
    chargeOf(state, inode)?.directories ?? quotasAt(state, outputLinkOf(state, record, index));
  if (directories.length === 0) return;
  const tree = outputTreeOf(state, inode);
  const bytes = tree?.unpersistedBytes ?? inodeOf(state, inode)?.size ?? 0;
  const charge = { directories, bytes, inodes: tree?.entries ?? 1 };
  releaseCharge(context, inode);
  requireSpace(state, record, charge);
  state.write(outputCharge, outputChargeKey(inode), charge);
  addUsage(context, charge, 1);
}

export function releaseCharge(context: Context, output: InodeId): void {
  const charge = chargeOf(context.state, output);
  if (charge === undefined) return;
  context.state.delete(outputChargeKey(output));
  addUsage(context, charge, -1);
}

function requireSpace(reader: PointReader, record: Lineage, charge: OutputCharge): void {
  // Do not count the diverged outputs of this job version or of the version that it replaces. They
  // could otherwise use up the quota and block the very run that makes them obsolete.
  const obsolete = [record, record.replaces && lineageOf(reader, record.replaces)]
    .flatMap((version) => version?.diverged?.outputs ?? [])
    .flatMap(({ output }) => chargeOf(reader, output.inode) ?? []);
  for (const directory of charge.directories) {
    for (const unit of ["bytes", "inodes"] as const) {
      const limit = quotaOf(reader, directory)?.[unit] ?? Number.MAX_SAFE_INTEGER;
      const total = usageOf(reader, directory)[unit] + charge[unit];
      let needed = total;
      for (const each of obsolete) if (each.directories.includes(directory)) needed -= each[unit];
      if (needed <= limit && Number.isSafeInteger(total)) continue;
      const quota = `the quota of "${pathOf(reader, directory) ?? ""}" is ${limit} ${unit}`;
      refuse("QuotaExceeded", `${quota}, but unpublished job outputs need at least ${needed}`);
    }
  }
}

function addUsage({ state }: Context, charge: OutputCharge, sign: 1 | -1): void {
  for (const directory of charge.directories) {
    const before = usageOf(state, directory);
    const bytes = before.bytes + sign * charge.bytes;
    const inodes = before.inodes + sign * charge.inodes;
    if (inodes === 0) state.delete(outputUsageKey(directory));
    else state.write(outputUsage, outputUsageKey(directory), { bytes, inodes });
  }
}

/** Returns the directories whose quotas cover an output published at `outputLink`. */
function quotasAt(reader: PointReader, outputLink: Link): InodeId[] {
  const old = occupantOf(reader, outputLink);
  const ancestors = ancestorsOf(reader, old?.kind === "directory" ? old.id : outputLink.parent);
  return [...ancestors].filter((directory) => quotaOf(reader, directory) !== undefined);
}

function chargeOf(reader: PointReader, output: InodeId): OutputCharge | undefined {
  return reader.read(outputCharge, outputChargeKey(output));
}

function usageOf(reader: PointReader, directory: InodeId) {
  return reader.read(outputUsage, outputUsageKey(directory)) ?? { bytes: 0, inodes: 0 };
}
