/**
 * Converts format 15 to format 16. Format 15 also stored absent trailing fields, as nil. Every later
 * format reads those, so a row that needs no other change keeps its bytes.
 */
import { inode16, inodeStart, lineage16, writebackOp16 } from "./layouts-16.ts";
import { idIn, layout, recordIn, struct } from "./records.ts";
import { changed, type Rows, tableOf } from "./rows.ts";

const inode15 = layout(
  ...inodeStart,
  "changedAt upload partOf retained contentHash heir trashedFile spareIn shownLink appends",
  "lastQuotas isRolledBack",
);
const writebackOp15 = layout(
  "id mountId action directories tombstone moves queuedMs failed arrival tombstoneChain",
  "arrivalChain precedesReplacement replacements isOutdated isConditional isObserved queuedAt",
);
const history15 = layout("recipe inputDigests copies source tagsReplaced run isArchived");
const history16 = layout(
  "recipe inputDigests copies source original upstream tagsReplaced run isArchived",
);
const base15 = layout(
  "object target uploads copyOf observed inode rights foundTimes laterTimes givenMtime",
);
const base16 = layout("object target uploads copyOf observed inode rights");

export async function from15(rows: Rows): Promise<Rows> {
  const copied = await copiedRuns(rows);
  return changed(rows, {
    convert: {
      "meta/cluster": (record) => [16, ...(record as unknown[])],
      base: convertBase,
      inode: (record) => inode16.write(inode15.read(record)),
      inputgc: (pages) => struct(pages, false),
      lineage: (record, key) => convertLineage(record, originalOf(idIn(key), copied)),
      ufsop: (record) => writebackOp16.write(writebackOp15.read(record)),
    },
  });
}

/** Maps each run that copied its outputs to the earlier run from which it did. */
async function copiedRuns(rows: Rows): Promise<ReadonlyMap<number, number>> {
  const copied = new Map<number, number>();
  for await (const [key, value] of tableOf(rows, "lineage")) {
    const { committed, history = [] } = lineage16.read(recordIn(value));
    const { source } = history15.read(history);
    if (committed === true && source !== undefined) copied.set(idIn(key), source as number);
  }
  return copied;
}

/** Returns the run that computed the outputs of run `id`, unless it did so itself. */
function originalOf(id: number, copied: ReadonlyMap<number, number>): number | undefined {
  let original = copied.get(id);
  while (original !== undefined && copied.has(original)) original = copied.get(original);
  return original;
}

function convertLineage(record: unknown, original: number | undefined): unknown {
  const old = lineage16.read(record);
  if (old.history === undefined) return record;
  const history = history16.write({ ...history15.read(old.history), original });
  return lineage16.write({ ...old, history });
}

type Time = readonly [sec: number, nsec: number];
type Version = readonly [fingerprint: string, size: number, mtime: Time];

/**
 * A delete spares an object whose time in the store differs from the recorded one. Format 15 recorded
 * only mtimes, but another program's object has no other time. Without it, `rm` of any file that was
 * loaded from a bucket would take the object for a newer version, and leave it there.
 */
function convertBase(record: unknown): unknown {
  const old = base15.read(record);
  const versionOf = (...[fingerprint, size, mtime]: Version) =>
    struct(fingerprint, size, mtime, mtime[0] < 0 ? undefined : mtime[0]);
  const object = old.object as Version | undefined;
  const fingerprints = (old.observed ?? []) as string[];
  // Format 15 kept the fingerprints and the times that a queued change may replace in separate lists.
  const times = (old.foundTimes ?? []) as Time[];
  const [fingerprint = fingerprints[0], size = 0, mtime = [0, 0] as const] = object ?? [];
  const observed = [
    ...fingerprints.map((each) => versionOf(each, 0, times.at(-1) ?? mtime)),
    ...times
      .filter(([sec]) => fingerprint !== undefined && sec !== mtime[0])
      .map((time) => versionOf(fingerprint!, size, time)),
  ];
  return base16.write({
    ...old,
    object: object && versionOf(...object),
    observed: observed.length > 0 ? observed : undefined,
  });
}
