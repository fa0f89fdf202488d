/** Writes the content of files to a UFS. */
import { hasCode } from "../../lib/errors.ts";
import { hasGivenTime } from "../../rpc/inode-rules/object-versions.ts";
import type { WriteId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import {
  type FileLayout,
  replacedSource,
  unchangedRanges,
} from "../../rpc/protocol/types/layouts.ts";
import { changeSecondsOf, contentPart, withChangeTimeOf } from "../../ufs/local/stat.ts";
import type { ByteRange, Expected } from "../../ufs/types.ts";
import type { UfsStat } from "../../ufs/entries.ts";
import type { ReadObject } from "../read/layout-source.ts";
import type { Seen } from "./base-checks.ts";
import { checksumField, ctimeConditionOf, keepingDoubt, mayHideRewrite } from "./change-times.ts";
import { outsideRights, hasRightsInMetadata } from "./rights-checks.ts";
import { pickRights, type Rights } from "../../rpc/inode-rules/rights.ts";
import { conflictError, requireMetadata } from "../../ufs/conditions.ts";
import { UploadChecksum } from "./upload-checksums.ts";
import { recordUpload } from "./upload-records.ts";
import { uploadOnce } from "./finished-uploads.ts";
import {
  type ActionContext,
  type ActionOf,
  type Outcome,
  occupied,
  otherRights,
  storeTime,
  versionOf,
} from "./actions.ts";
import { assertConditional } from "./found-versions.ts";

/** Uploads a file, and reports what became of the replaced object and of the client's tags. */
export async function persist(
  context: ActionContext,
  action: ActionOf<"persist">,
  actsFirst: boolean,
): Promise<Outcome> {
  const outcome = await withRetained(context, action, await uploadFile(context, action, actsFirst));
  const lacksTags = outcome.obstacle === undefined && (await mayLackTags(context, action));
  return lacksTags ? { ...outcome, lacksTags } : outcome;
}

export async function findUpload(
  { checks }: ActionContext,
  { path, uid, wanted, others }: ActionOf<"findUpload">,
): Promise<Outcome> {
  const seen = await checks.statWithMetadata(path);
  // Ann's private file is lost before its upload ends. Bob, who can write to the directory, puts a
  // file of the same size and mtime there. Taking it for the upload would tie Ann's file, and
  // any of its data that turns up again, to an object that Bob owns.
  if (seen?.kind !== "file" || seen.uid !== uid) return {};
  if (!(await checks.isWholeVersion(seen, wanted))) return {};
  if (await checks.isWholeVersion(seen, others)) return {};
  return { fingerprint: seen.fingerprint, stored: versionOf(seen) };
}

/**
 * Returns where to keep the replaced object, unless that is done. An attempt may keep the original,
 * upload the file and lose its result. The next one finds that upload at the path, and must not copy
 * it over the original, which readers still need.
 */
async function pathToRetainAt(
  { ufs }: ActionContext,
  { retainAt, isConditional }: ActionOf<"persist">,
) {
  if (retainAt === undefined || isConditional === true) return retainAt;
  return (await ufs.stat(retainAt)) === undefined ? retainAt : undefined;
}

/** Reports whether an upload has kept the replaced object. Deletes a copy that was made in vain. */
async function withRetained(
  { ufs, attempt }: ActionContext,
  { retainAt }: ActionOf<"persist">,
  outcome: Outcome,
): Promise<Outcome> {
  if (retainAt === undefined) return outcome;
  if (outcome.obstacle === undefined)
    return { ...outcome, movedToUnlinkedPath: (await ufs.stat(retainAt)) !== undefined };
  await ufs.delete(retainAt, { of: "file", ...attempt });
  return outcome;
}

/**
 * Returns whether the uploaded object may lack the client's tags. If the UFS refuses tags, the upload
 * goes without them, so that the data is stored. The tags then get an operation of their own.
 */
async function mayLackTags(
  { ufs }: ActionContext,
  { path, properties }: ActionOf<"persist">,
): Promise<boolean> {
  if (Object.keys(properties?.tags ?? {}).length === 0) return false;
  try {
    const found = await ufs.clientPropertiesOf?.(path, "file");
    return found !== undefined && Object.keys(found.properties.tags).length === 0;
  } catch {
    // Writing the tags again is cheaper than repeating the upload.
    return true;
  }
}

/**
 * Uploads a file. After a partial change, the unchanged ranges come from its previous object. If that
 * is gone, they come from a hard link's object or from the workers' caches, in this order.
 */
async function uploadFile(
  context: ActionContext,
  action: ActionOf<"persist">,
  actsFirst: boolean,
): Promise<Outcome> {
  const { checks } = context;
  const { layout, path } = action;
  const source = layout.ufs;
  const linked = await linkToPrimary(context, action);
  if (linked !== undefined) return linked;
  const direct = await upload(context, action, layout, { actsFirst });
  if (!("readError" in direct)) return direct;
  if (source === undefined || !(await checks.isGone(source))) throw direct.readError;
  for (const copy of action.replicas ?? []) {
    const ufs = { ...source, ...copy };
    if (await checks.isGone(ufs)) continue;
    const copied = await upload(context, action, { ...layout, ufs });
    if ("readError" in copied) throw copied.readError;
    return copied;
  }
  // The upload needs the file's unmodified ranges, but the UFS object that held them is gone. Try
  // reading them from the workers' caches.
  const lost = action.salvage === true ? source.writeId : undefined;
  const cached = await upload(context, action, { ...layout, ufs: undefined }, { lost });
  if (!("readError" in cached)) return cached;
  if (lost !== undefined || !hasCode(cached.readError, "Unavailable", "Corrupt"))
    throw cached.readError;
  return { obstacle: { reason: "baseLost", path } };
}

/** Makes the path a hard link of the primary link's object. Returns undefined if it needs a copy. */
async function linkToPrimary(
  context: ActionContext,
  { path, base, layout }: ActionOf<"persist">,
): Promise<Outcome | undefined> {
  const { ufs, checks, attempt } = context;
  if (base?.linkTo === undefined) return undefined;
  const { path: from, fingerprint: known } = base.linkTo;
  const [primary, seen] = await Promise.all([checks.stat(from), checks.stat(path)]);
  if (primary === undefined || contentPart(primary.fingerprint) !== contentPart(known))
    return undefined;
  const toReport = await keepingDoubt(context, base.linkTo, primary);
  const outcomeOf = (after: string) => ({
    fingerprint: toReport(after),
    stored: versionOf({ ...primary, fingerprint: toReport(after) }),
    rights: pickRights(primary),
  });
  if (seen?.hostFile !== undefined && seen.hostFile === primary.hostFile)
    return outcomeOf(primary.fingerprint);
  const isOurs =
    seen !== undefined &&
    (await checks.isWholeVersion(seen, base)) &&
    !(await mayHideRewrite(context, seen, base));
  // Another program has changed or removed this link. The file has its other names, and the next sync
  // takes this one from it.
  const wasLink = base.copyOf !== undefined && base.inode === layout.status.inode;
  if (!isOurs && wasLink && base.isDeleted !== true) return {};
  if (!isOurs && seen !== undefined) return undefined;
  const conditions = { expected: seen?.fingerprint ?? null, source: known };
  const fingerprint = await ufs.link?.(path, from, { ...conditions, ...attempt });
  return fingerprint === undefined ? undefined : outcomeOf(fingerprint);
}

/** Uploads a file. Read errors are returned as `readError`; UFS write errors are thrown. */
async function upload(
  context: ActionContext,
  action: ActionOf<"persist">,
  layout: FileLayout,
  { lost, actsFirst }: { lost?: WriteId | undefined; actsFirst?: boolean } = {},
): Promise<Outcome | { readonly readError: unknown }> {
  const { ufs, checks, attempt, files } = context;
  const { path, base, rights: wanted, mtime, properties, isConditional } = action;
  const { readFile, holeBytesOf } = files;
  const { signal, onProgress } = attempt;
  const { size } = layout.status;
  let readError: unknown;
  let readObject: ReadObject | undefined;
  let replacedRights: Rights | undefined;
  // An outside chmod keeps an object's ETag, so the upload's condition would not keep this from
  // undoing it.
  const checkReplaced = (replaced: UfsStat) => {
    if (replaced.fingerprint !== base?.object?.fingerprint) return;
    replacedRights = outsideRights(replaced, base.rights, wanted);
    if (replacedRights !== undefined) throw conflictError(`Cannot write "${path}"`);
  };
  async function* bytes(omitted?: readonly ByteRange[], isLent = false): AsyncIterable<Uint8Array> {
    try {
      yield* readFile(layout, signal, lost, omitted, readObject, isLent);
    } catch (thrown) {
      readError = thrown;
      throw thrown;
    }
  }
  try {
    const isIdentical = async (seen: Seen) =>
      (await checks.hasRights(seen, wanted)) && checks.hasBytes(seen, size, bytes);
    let expected: Expected | false;
    if (actsFirst === true) expected = base?.object?.fingerprint ?? null;
    else if (isConditional === true) {
      const seen = await checks.statTargetWithMetadata(path, base, size);
      expected = await checks.conditionForExactly(seen, base?.object);
      // The object is not the required one, but an earlier attempt may have written it. Two clients
      // can race to create a lock file with the same bytes, and only one may succeed. So the object
      // counts as this client's only if it also has this upload's mtime.
      if (expected === false && seen && hasGivenTime(mtime, seen) && (await isIdentical(seen))) {
        const { fingerprint } = seen;
        return { fingerprint, stored: versionOf({ ...seen, mtime }), rights: pickRights(seen) };
      }
    } else {
      // Another program's object with the same bytes may be replaced, since nothing is lost. That
      // is not so if a client has set headers, which would replace the object's own. An object
      // with this upload's mtime has these headers already: it is from a request of this upload
      // whose response was lost.
      const keepsProperties = async (seen: Seen) =>
        properties?.headers === undefined ||
        hasGivenTime(mtime, seen) ||
        (await ufs.clientPropertiesOf?.(path, "file")) === undefined;
      const losesNothing = async (seen: Seen) => (await keepsProperties(seen)) && isIdentical(seen);
      expected = await checks.conditionToReplace(path, base, losesNothing, size);
    }
    if (expected === false) return occupied(path);
    const statBase = () => statIfBase(context, action, expected);
    const otherRightsOf = (seen?: Seen) => seen && outsideRights(seen, base?.rights, wanted);
    const old = await statBase();
    const changed = otherRightsOf(old);
    if (changed !== undefined) return otherRights(path, changed);
    readObject = await checks.readerIfTouched(layout.ufs, { path, found: expected });
    const isTouched = old && (await mayHideRewrite(context, old, base));
    if (isTouched && !keepsAllOf(old, layout) && !(await isIdentical(old))) return occupied(path);
    const earlier =
      old === undefined ? await statIfAttempted(context, action, expected) : undefined;
    if (earlier && !(await checks.hasBytes(earlier, size, bytes))) return occupied(path);
    let copied: readonly ByteRange[] = [];
    const checksum = attempt.reportsChecksums === true ? new UploadChecksum() : undefined;
    // An upload can take hours. If somebody runs chmod on the old file in the UFS meanwhile, the new
    // file would undo that. So the rights are checked again after the last chunk.
    async function* checkedBytes(): AsyncIterable<Uint8Array> {
      let takenBytes = 0;
      for await (const chunk of bytes(copied, true)) {
        takenBytes += chunk.length;
        checksum?.add(chunk);
        yield chunk;
        // Report whole MiB. Otherwise the stuck upload of a small file would seem to advance
        // whenever another worker tries it.
        onProgress?.(Math.floor(takenBytes / 2 ** 20));
      }
      if (otherRightsOf(await statBase()) !== undefined)
        throw conflictError(`Cannot write "${path}"`);
    }
    const { written, onWritten } = storeTime();
    const keeps = replacedSource(layout, path);
    const options = {
      size,
      contentId: action.contentId,
      expected,
      onWritten,
      checkReplaced,
      clientProperties: properties,
      attributes: { ...wanted, mtime },
      retainAt: await pathToRetainAt(context, action),
      keeps,
      isEdit: isEdit(action),
      ...ctimeConditionOf(base),
      // A new file does not inherit the extended attributes of a deleted one.
      ...(base?.isDeleted && capabilitiesOf(ufs).isHostDirectory && { properties: {} }),
      unchanged: {
        ranges: keeps === undefined || readObject ? [] : unchangedRanges(layout),
        omit: (ranges: readonly ByteRange[]) => void (copied = ranges),
      },
      holeBytes: () => holeBytesOf(layout, signal),
      ...attempt,
    };
    const write = async () => {
      assertConditional(base, options.expected);
      const fingerprint = await ufs.write(path, checkedBytes(), options);
      const isLocal = changeSecondsOf(fingerprint) !== undefined;
      const sum = isLocal ? checksum?.of(size, { omitted: copied, old: base?.object }) : undefined;
      return { fingerprint, ...written, ...checksumField({ checksum: sum }) };
    };
    const uploaded = await uploadOnce({ ufs, checks }, action, expected, write);
    recordUpload(ufs, action, uploaded);
    const { fingerprint } = uploaded;
    const rights = await checks.storedRights({ path, kind: "file" }, wanted, fingerprint);
    const stored = { ...uploaded, size, mtime };
    if (readObject === undefined) return { fingerprint, stored, rights };
    // The cached pages of the old file pass to the new one, whose bytes they may not be.
    const marked = withChangeTimeOf(layout.ufs!.fingerprint, fingerprint) ?? fingerprint;
    // If the new file has taken its place, no client has seen those bytes, so none may destroy them.
    const unseen =
      keeps === undefined ? stored : { ...stored, fingerprint: marked, checksum: undefined };
    return { fingerprint: marked, stored: unseen, rights };
  } catch (thrown) {
    if (replacedRights !== undefined) return otherRights(path, replacedRights);
    if (readError === undefined || signal.aborted) throw thrown;
    return { readError };
  }
}

/** Stats the file that an upload replaces, if it is the base version and may have been touched outside Weir. */
async function statIfBase(
  { ufs, checks }: ActionContext,
  action: ActionOf<"persist">,
  found: Expected,
): Promise<Seen | undefined> {
  const object = action.base?.object;
  const isBase =
    typeof found === "string" && contentPart(found) === contentPart(object?.fingerprint ?? "");
  if (!isBase || hasRightsInMetadata(ufs)) return undefined;
  const seen = await checks.statInSameLayer(action.path, found);
  requireMetadata(ufs, action.path, seen);
  return seen && { ...seen, path: action.path };
}

/**
 * Stats a local file that passes for the result of an earlier attempt at this very version. Only its size
 * and mtime say so, and another program may have rewritten it since.
 */
async function statIfAttempted(
  { checks }: ActionContext,
  { path, base, layout, salvage }: ActionOf<"persist">,
  found: Expected,
): Promise<Seen | undefined> {
  if (!found || !base?.uploads.length || changeSecondsOf(found) === undefined) return undefined;
  if (salvage === true || base.observed?.some((each) => each.fingerprint === found))
    return undefined;
  const seen = await checks.statTarget(path);
  const alike = base.uploads.filter(
    ({ size, mtime }) => size === seen?.size && hasGivenTime(mtime, seen),
  );
  const last = base.uploads.at(-1)!;
  const isThis = ({ op, version }: typeof last) =>
    op === last.op && version === layout.status.version;
  return alike.length > 0 && alike.every(isThis) ? seen : undefined;
}

/** Returns whether an upload only appends to the file `old`. */
function keepsAllOf({ path, size }: Seen, layout: FileLayout): boolean {
  const [first] = replacedSource(layout, path) === undefined ? [] : unchangedRanges(layout);
  return size === 0 || (first?.from === 0 && first.to >= size);
}

/** Returns whether the upload is a new version of the file whose object is at its path. */
function isEdit({ base, layout, salvage, isConditional }: ActionOf<"persist">): boolean {
  if (base?.inode !== layout.status.inode || base.copyOf !== undefined) return false;
  return (base.isDeleted ?? base.observed ?? salvage ?? isConditional ?? false) === false;
}
