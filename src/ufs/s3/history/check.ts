/** Checks that a bucket's old versions can be used, before a data set or a restore relies on them. */
import { sleep } from "../../../lib/clock.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import { httpStatusOf } from "../../errors.ts";
import { below } from "../../object-store/keys.ts";
import type { Connection } from "../requests.ts";
import { listVersions, versioningOf, type VersionPage, type VersionRange } from "./versions.ts";
import { isRefusal } from "../../../lib/ufs-failures.ts";

/**
 * A version can appear a little after its time, because stores round that and take it before the
 * upload ends. A mount waits until its time is this old.
 */
const settleMs = 2000;
/** How far a time may be ahead of the store's `Date`, which is rounded down, to count as "now". */
const aheadMs = 2000;
/** A policy may deny single objects, so the permission is tested on several. */
const testedVersions = 8;

/** The part of a `Bucket` that these tests need. */
export interface VersionedBucket {
  readonly root: string;
  head(key: string, operation: string, control: undefined, version?: string): Promise<unknown>;
}

interface HistoryUse {
  readonly operation: string;
  readonly asOfMs: number;
  /** The subject of "… needs the permission". */
  readonly user: string;
}

/**
 * Resolves once the view no longer changes, which takes up to 4 s for the present.
 * @throws WeirError `InvalidArgument` without versioning or for a time in the future;
 *   `PermissionDenied`, naming the missing permission; the bucket's other errors
 */
export async function requireHistory(
  connection: Connection,
  bucket: VersionedBucket,
  { operation, asOfMs, user }: HistoryUse,
): Promise<void> {
  const refuse = (reason: string) => new WeirError("InvalidArgument", `${operation}: ${reason}`);
  const { status, nowMs } = await versioningOf(connection, operation).catch(
    needs("s3:GetBucketVersioning", user),
  );
  if (status === undefined)
    throw refuse(
      "the bucket has no versioning, so it keeps no past; enable versioning on it, which covers later changes",
    );
  // A write would replace the version "null", and an older version would take its place in the view.
  if (status !== "Enabled")
    throw refuse("the bucket's versioning is suspended, so its past can change; enable it again");
  if (asOfMs > nowMs + aheadMs) {
    const [asOf, now] = [asOfMs, nowMs].map((ms) => new Date(ms).toISOString());
    throw refuse(`${asOf} is in the future; the store's clock shows ${now}`);
  }
  await requireReadableVersions(connection, bucket, operation, user);
  if (asOfMs + settleMs > nowMs) await sleep(asOfMs + settleMs - nowMs);
}

/** Returns whether a bucket keeps versions, and the credentials may list and read them. @throws WeirError */
export async function canPinVersions(
  connection: Connection,
  bucket: VersionedBucket,
  operation: string,
) {
  try {
    if ((await versioningOf(connection, operation)).status !== "Enabled") return false;
    await requireReadableVersions(connection, bucket, operation);
    return true;
  } catch (error) {
    if (isRefusal(error) || hasCode(error, "NotSupported", "InvalidArgument")) return false;
    throw error;
  }
}

async function requireReadableVersions(
  connection: Connection,
  bucket: VersionedBucket,
  operation: string,
  user = "a data set",
) {
  const range = { prefix: below(bucket.root), limit: testedVersions };
  let page: VersionPage | undefined;
  do {
    const next: VersionRange = { ...range, after: page?.next };
    page = await listVersions(connection, next, operation).catch(
      needs("s3:ListBucketVersions", user),
    );
  } while (page.versions.length === 0 && page.isTruncated);
  const { versions } = page;
  const heads = versions
    .filter(({ isDeleteMarker }) => !isDeleteMarker)
    .map(({ key, pinnedVersion }) => bucket.head(key, operation, undefined, pinnedVersion));
  const refusals = (await Promise.allSettled(heads)).flatMap((each) =>
    each.status === "rejected" && isForbidden(each.reason) ? [each.reason] : [],
  );
  if (refusals.length > 0 && refusals.length === heads.length)
    needs("s3:GetObjectVersion", user)(refusals[0]);
}

/** Wrong keys and a wrong clock have the status 403 too, but other names. */
function isForbidden(thrown: unknown): thrown is WeirError {
  if (!(thrown instanceof WeirError) || httpStatusOf(thrown.cause) !== 403) return false;
  return ["AccessDenied", "Unknown", "403"].includes((thrown.cause as Error).name);
}

/** Returns a rejection handler that names the permission for a forbidden request. */
function needs(permission: string, user: string) {
  return (thrown: unknown): never => {
    if (!isForbidden(thrown)) throw thrown;
    const hint = `${user} needs the permission ${permission}`;
    throw new WeirError(thrown.code, `${thrown.message}; ${hint}`, { cause: thrown.cause });
  };
}
