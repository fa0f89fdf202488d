/** Converts format 16 to format 17. */
import { dataSetChanges } from "./from-16-data-sets.ts";
import { convertInode } from "./from-16-inodes.ts";
import { inode16, lineage16, writebackOp16 } from "./layouts-16.ts";
import { idIn, layout, struct } from "./records.ts";
import { changed, recordAt, type Rows, tableOf } from "./rows.ts";

const jobStart = "argv environment timeoutMs captureStdout shell directory labels deterministic";
const jobEnd =
  "checkpoint attempts cpuMillis memoryBytes mount code metrics params keepRuns keepMs";
const job16 = layout(jobStart, jobEnd);
const job17 = layout(jobStart, "resumable copyInputs", jobEnd);
const lineage17 = layout(
  "inputs outputs job owner userName state running committed attempts failures expansion name",
  "replaces replacedBy isSuperseded diverged origin places hidden staged unrecordedCode history",
);
const writebackOp17 = layout(
  "id mountId action directories tombstone moves queuedMs queuedWallMs failed arrival",
  "tombstoneChain arrivalChain precedesReplacement replacements isOutdated isConditional mergeable",
  "revision formerPaths isObserved formerId takesAttributes grants revokes hides forVersion",
);
const mkdir16 = layout("path inode mode uid gid acls hasMarker isExclusive mtime");
const mkdir17 = layout("path inode rights hasMarker isExclusive mtime");
const setAttributes16 = layout("path inode mode uid gid mtime properties acls hasMarker");
const setAttributes17 = layout("path inode rights mtime properties hasMarker");

/**
 * Format 16 recorded no leader terms. This one stands for all of them, in the masters' history and in
 * the bookmarks of converted tiers (tiers.ts). A worker still notices masters that were converted from
 * an old copy, because it then has write ids beyond the start of the next term.
 */
export const unrecordedTerm = { term: 0, index: 0, startedMs: 0 } as const;

type Clock = readonly [clusterTimeMs: number, wallTime: readonly [sec: number, nsec: number]];

export async function from16(old: Rows): Promise<Rows> {
  // A master that has not received its cluster's state yet.
  if ((await recordAt(old, "meta/cluster")) === undefined) return old;
  const rows = changed(old, await dataSetChanges(old));
  const capable = await inodesWithCapabilities(rows);
  const clock = (await recordAt(rows, "meta/clock")) as Clock;
  const { term, index, startedMs } = unrecordedTerm;
  return changed(rows, {
    convert: {
      "meta/cluster": (record) => (record as unknown[]).with(0, 17),
      inode: (record, key) => convertInode(inode16.read(record), capable.has(idIn(key))),
      lineage: convertLineage,
      ufsop: (record) => convertOperation(record, clock),
    },
    add: new Map([["meta/terms", [struct(term, index, startedMs)]]]),
  });
}

/** Clients no longer ask for this attribute unless the inode says that it exists. */
async function inodesWithCapabilities(rows: Rows): Promise<ReadonlySet<number>> {
  const found = new Set<number>();
  const nameOffset = "xattr/".length + 8 + 1;
  for await (const [key] of tableOf(rows, "xattr")) {
    if (key.slice(nameOffset) === "security.capability") found.add(idIn(key));
  }
  return found;
}

function convertLineage(record: unknown): unknown {
  const old = lineage16.read(record);
  return lineage17.write({ ...old, job: job17.write(job16.read(old.job)) });
}

function convertOperation(record: unknown, [clusterTimeMs, [wallSec]]: Clock): unknown {
  const old = writebackOp16.read(record);
  const ageMs = clusterTimeMs - ((old.queuedMs as number | undefined) ?? clusterTimeMs);
  const queuedWallMs = Math.max(0, wallSec * 1000 - ageMs);
  return writebackOp17.write({ ...old, action: convertAction(old.action), queuedWallMs });
}

function convertAction(action: unknown): unknown {
  const [kind, fields] = action as [string, unknown];
  if (kind !== "mkdir" && kind !== "setAttributes") return action;
  const [from, to] = kind === "mkdir" ? [mkdir16, mkdir17] : [setAttributes16, setAttributes17];
  const old = from.read(fields);
  return [kind, to.write({ ...old, rights: struct(old.mode, old.uid, old.gid, old.acls) })];
}
