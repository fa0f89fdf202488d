/** Changes the rights, times, properties and markers of UFS entries. */
import { hasGivenTime } from "../../rpc/inode-rules/object-versions.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { areOfOneFile, contentPart } from "../../ufs/local/stat.ts";
import { defaultDirectory } from "../../ufs/entries.ts";
import { layeringOf } from "../../ufs/layering.ts";
import type { Seen } from "./base-checks.ts";
import { afterChange, outsideRights, hasRightsInMetadata } from "./rights-checks.ts";
import { areSameRights, changesRights } from "../../rpc/inode-rules/rights.ts";
import { requireMetadata } from "../../ufs/conditions.ts";
import {
  type ActionContext,
  type ActionOf,
  type Outcome,
  markerTime,
  otherRights,
  skipped,
  storeTime,
  versionOf,
} from "./actions.ts";
import { checksumField, keepingDoubt, knownOf } from "./change-times.ts";
import { isRewritten, withExpectedTimes } from "./found-versions.ts";

/** Changes the properties of an object or marker, unless another program has replaced it. */
export async function setProperties(
  { ufs, checks, attempt }: ActionContext,
  { path, properties, base }: ActionOf<"setProperties">,
): Promise<Outcome> {
  const seen = await (base ? checks.statFileToChange(path, base) : checks.stat(path));
  const of = base === undefined ? "directory" : "file";
  if (seen?.kind !== of || (base && !(await checks.isOurs(seen, base)))) return skipped;
  const writtenSec = await ufs.setClientProperties?.(path, properties, {
    of,
    ...attempt,
  });
  // New properties can take a copy, which has a new time. Record it, or a later delete would take
  // the copy for another program's object. If the object already was one, leave it unrecorded.
  if (writtenSec === undefined || isRewritten(seen, base)) return {};
  return { stored: versionOf({ ...seen, writtenSec }) };
}

/** Creates or deletes a directory's marker. Its prefix may have no objects yet, or no longer. */
export async function setMarker(
  { ufs, checks, attempt }: ActionContext,
  action: ActionOf<"setAttributes">,
): Promise<Outcome> {
  const { path, rights, mtime, hasMarker } = action;
  const attributes = { ...rights, mtime, hasMarker };
  const seen = await checks.stat(path);
  if (seen === undefined) await ufs.mkdir(path, attributes, attempt);
  else if (seen.kind !== "directory") return skipped;
  else {
    const changed = outsideRights(seen, action.baseRights, rights);
    if (changed !== undefined) return otherRights(path, changed);
    const changes = hasMarker === true ? attributes : { hasMarker: false };
    await ufs.setAttributes(path, changes, attempt);
  }
  if (hasMarker !== true) return {};
  const wanted = afterChange(seen ?? defaultDirectory, rights);
  return { rights: await checks.storedRights({ path, kind: "directory" }, wanted) };
}

/**
 * Sets the mode, owner and mtime of a UFS entry, unless another program has replaced it or
 * changed its rights.
 */
export async function setAttributes(
  context: ActionContext,
  action: ActionOf<"setAttributes">,
): Promise<Outcome> {
  const { ufs, checks, attempt } = context;
  const { path, base, rights: patch } = action;
  const seen = await (base ? checks.statFileToChange(path, base) : checks.statDirectory(path));
  if (seen === undefined) return skipped;
  // A mount without attributes has nothing to change, so an unreadable object need not fail.
  if (seen.lacksMetadata && seen.hasDefaultRights === true && hasRightsInMetadata(ufs)) return {};
  requireMetadata(ufs, path, seen);
  // `touch f; rm f` queues this update and a delete. Another program then writes the same bytes to
  // `f`, so only its time tells that object (`isLater`) from Weir's. If the update gave it Weir's
  // mtime, or reported its time as the new base version, the delete would destroy it. An object
  // that already has the wanted mtime is no such object: an earlier attempt has changed it.
  const isRetried = action.mtime !== undefined && hasGivenTime(action.mtime, seen);
  const isLater = !isRetried && isRewritten(seen, base);
  const mtime = isLater ? undefined : action.mtime;
  const isOurs =
    base === undefined
      ? seen.kind === "directory"
      : (await checks.isOurs(seen, base)) ||
        (await checks.isRetimed(seen, base, { ...patch, mtime: action.mtime }));
  if (!isOurs) return setRightsOfWritten(context, action, seen);
  // An upload with new rights may have succeeded without its result being recorded. `baseRights`
  // then describe the object that it replaced, and a difference from them is no outside change.
  const isBase =
    !base?.uploads.length ||
    contentPart(seen.fingerprint) === contentPart(base.object?.fingerprint ?? "");
  const changed = isBase ? outsideRights(seen, action.baseRights, patch) : undefined;
  if (changed !== undefined) return otherRights(path, changed);
  const { written, onWritten } = storeTime();
  const options = {
    ...attempt,
    expected: base && seen.fingerprint,
    head: seen.head,
    onWritten,
  };
  const hasMarker = (!capabilitiesOf(ufs).hasDirectories && seen.hasMarker) || undefined;
  const known = knownOf(context, base, seen, { isRetimed: isRetried });
  const toReport = await keepingDoubt(context, known, seen);
  const changedTo = await ufs.setAttributes(path, { ...patch, mtime, hasMarker }, options);
  const fingerprint = changedTo && toReport(changedTo);
  // A mount without attributes changes nothing, and returns no fingerprint.
  const isIgnored = changedTo === undefined && layeringOf(ufs).mayIgnoreAttributes;
  const now = isLater
    ? withExpectedTimes(seen, base)
    : { ...seen, ...written, ...(mtime && !isIgnored && { mtime }) };
  const version = versionOf({ ...now, fingerprint: fingerprint ?? toReport(seen.fingerprint) });
  const stored = version && { ...version, ...checksumField(known) };
  const marker = hasMarker && markerTime(written);
  if (!changesRights(patch) && patch.xattrs === undefined) {
    const { baseRights: rights } = action;
    const hasBaseRights = marker && rights && areSameRights(rights, seen);
    return { fingerprint, stored, ...(hasBaseRights && { rights, ...marker }) };
  }
  const rights = await checks.storedRights(
    { path, kind: seen.kind },
    { ...afterChange(seen, patch), xattrs: patch.xattrs },
    stored && changedTo,
  );
  return { fingerprint, stored, rights, ...marker };
}

/**
 * Gives a local file its new rights although another program has written to it. A log that is made
 * private would otherwise stay readable. The new content remains an outside change, with its own mtime.
 */
async function setRightsOfWritten(
  { ufs, checks, attempt }: ActionContext,
  action: ActionOf<"setAttributes">,
  seen: Seen,
): Promise<Outcome> {
  const { path, base, rights: patch } = action;
  const sameFileAs = base?.object?.fingerprint;
  if (sameFileAs === undefined || !areOfOneFile(sameFileAs, seen.fingerprint)) return skipped;
  if (!changesRights(patch) && patch.xattrs === undefined) return skipped;
  const changed = outsideRights(seen, action.baseRights, patch);
  if (changed !== undefined) return otherRights(path, changed);
  await ufs.setAttributes(path, patch, { ...attempt, sameFileAs });
  const wanted = { ...afterChange(seen, patch), xattrs: patch.xattrs };
  return { rights: await checks.storedRights({ path, kind: seen.kind }, wanted) };
}
