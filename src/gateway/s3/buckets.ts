/** Operations on buckets, which are the top-level directories. */
import { z } from "zod";
import type { WeirClient } from "../../client/client.ts";
import { fromText, type ParentAndName, toText } from "../../client/path-names.ts";
import { hasCode, undefinedOn } from "../../lib/errors.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import { mayAccess, permission } from "../../rpc/inode-rules/access.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { S3Error } from "./errors.ts";
import { isText } from "./listing/directory-cursor.ts";
import {
  continuationToken,
  continuedAfter,
  modifiedAt,
  ownerElement,
  pageSizeOf,
} from "./listing/parameters.ts";
import { bucketPath, requireBucket } from "./paths.ts";
import type { S3Operation, S3Reply, S3Request } from "./request.ts";
import { readXml } from "./xml.ts";

/** The region that a bucket was created with. It is only a label. */
const regionXattr = "user.s3.region";
const regionPattern = /^[\w.:-]{0,64}$/;
const maxBuckets = 10_000;
/** The maximum number of leftover directories that DeleteBucket removes along with a bucket. */
const maxLeftovers = 10_000;

const configuration = z
  .object({
    CreateBucketConfiguration: z
      .union([
        z
          .string()
          .trim()
          .max(0)
          .transform(() => undefined),
        z.looseObject({ LocationConstraint: z.string().regex(regionPattern).optional() }),
      ])
      .optional(),
  })
  .strict();

export const bucketOperations: readonly S3Operation[] = [
  {
    name: "ListBuckets",
    method: "GET",
    target: "service",
    query: ["prefix", "max-buckets", "continuation-token"],
    handle: listBuckets,
  },
  { name: "CreateBucket", method: "PUT", target: "bucket", handle: createBucket },
  { name: "DeleteBucket", method: "DELETE", target: "bucket", handle: deleteBucket },
  {
    name: "HeadBucket",
    method: "HEAD",
    target: "bucket",
    handle: async (request) => ({
      headers: { "x-amz-bucket-region": (await regionOf(request)) || "us-east-1" },
    }),
  },
  {
    name: "GetBucketLocation",
    method: "GET",
    target: "bucket",
    selectors: ["location"],
    handle: async (request) => ({ xml: { LocationConstraint: await regionOf(request) } }),
  },
  {
    name: "GetBucketVersioning",
    method: "GET",
    target: "bucket",
    selectors: ["versioning"],
    handle: async (request) => {
      await requireBucket(request);
      return { xml: { VersioningConfiguration: {} } };
    },
  },
];

/** Lists the buckets that the user may read. */
async function listBuckets(request: S3Request): Promise<S3Reply> {
  const { client, query } = request;
  const limit = Math.max(1, pageSizeOf(request, "max-buckets", maxBuckets));
  const prefix = fromText(query.get("prefix") ?? "");
  const after = continuedAfter(request);
  const entries = client.inodes.list(rootInodeId, after && fromText(after), false);
  const buckets: { Name: string; CreationDate: Date }[] = [];
  for await (const { name, status } of entries) {
    if (status.kind !== "directory" || !name.startsWith(prefix) || !isText(name)) continue;
    if (!(await mayRead(client, `/${name}`, status))) continue;
    if (buckets.push({ Name: toText(name), CreationDate: modifiedAt(status) }) > limit) break;
  }
  const ListAllMyBucketsResult = {
    Owner: ownerElement(request),
    Buckets: { Bucket: buckets.slice(0, limit) },
    Prefix: query.get("prefix"),
    ContinuationToken: buckets[limit] && continuationToken(buckets[limit - 1]!.Name),
  };
  return { xml: { ListAllMyBucketsResult } };
}

async function mayRead(client: WeirClient, path: string, status: FileStatus): Promise<boolean> {
  const { identity } = client.inodes;
  if (identity !== "unknown" && status.hasAcl !== true) {
    return mayAccess(identity, status, permission.read);
  }
  const found = client.resolve(path, { forReading: true });
  return (await found.catch(undefinedOn("PermissionDenied", "NotFound"))) !== undefined;
}

/**
 * Creates a bucket as a private directory. As in S3's region us-east-1, the request also succeeds
 * if the caller already owns the bucket.
 */
async function createBucket(request: S3Request): Promise<S3Reply> {
  const { client, bucket } = request;
  const path = bucketPath(bucket);
  const { CreateBucketConfiguration } = await readXml(request, configuration);
  const { LocationConstraint: region = "", ...others } = CreateBucketConfiguration ?? {};
  const unsupported = Object.keys(others).find((name) => name !== "#text");
  if (unsupported !== undefined) {
    throw new S3Error("NotImplemented", `Cannot create a bucket with "${unsupported}"`);
  }
  const reply = { headers: { location: `/${encodeURIComponent(bucket)}` } };
  if (!(await client.exists(path))) {
    checkName(bucket);
    const created = await client.mkdir(path, { mode: 0o700 }).catch(undefinedOn("AlreadyExists"));
    if (created !== undefined) {
      if (region !== "") {
        const xattr = { name: regionXattr, value: Buffer.from(region) };
        await client.inodes.update(created.inode, { kind: "setXattr", ...xattr, how: "set" });
      }
      return reply;
    }
  }
  const { kind, uid } = await client.stat(path);
  if (kind === "directory" && uid === client.owner.uid) return reply;
  const reason = kind === "directory" ? `it belongs to user ${uid}` : `a ${kind} has this name`;
  throw new S3Error("BucketAlreadyExists", `Cannot create the bucket "${bucket}": ${reason}`);
}

/** Validates a new bucket's name. Source: S3 user guide, "General purpose bucket naming rules". */
function checkName(bucket: string): void {
  const isHostName = /^[a-z\d][a-z\d.-]{1,61}[a-z\d]$/.test(bucket) && !/\.[.-]|-\./.test(bucket);
  if (isHostName && !/^(\d+\.){3}\d+$/.test(bucket)) return;
  throw new S3Error(
    "InvalidBucketName",
    `Cannot create the bucket "${bucket}": expected a host name of 3 to 63 lower-case letters, ` +
      "digits, dots and hyphens",
  );
}

/** @throws WeirError `PermissionDenied` unless the user may read the bucket */
async function regionOf(request: S3Request): Promise<string> {
  await requireBucket(request);
  const options = { forReading: true, xattrs: [regionXattr] };
  const { xattrs } = await request.client.resolve(bucketPath(request.bucket), options);
  const region = Buffer.from(xattrs?.[0]?.value ?? []).toString();
  return regionPattern.test(region) ? region : "";
}

/**
 * Deletes a bucket that has no objects. Directories made by mkdir remain after their objects are
 * deleted, so they are removed here. Only rmdir is used, so an object that is written concurrently
 * cannot be lost.
 */
async function deleteBucket(request: S3Request): Promise<S3Reply> {
  const { client, bucket } = request;
  const operation = `Cannot delete the bucket "${bucket}"`;
  const notEmpty = (reason: string) => new S3Error("BucketNotEmpty", `${operation}: ${reason}`);
  const top = await requireBucket(request);
  if (top.mountPoint) {
    throw new S3Error("InvalidRequest", `${operation}: it is a mount point. Hint: unmount it`);
  }
  const directories: (ParentAndName & Pick<FileStatus, "inode">)[] = [
    { parent: rootInodeId, name: fromText(bucket), inode: top.inode },
  ];
  try {
    for (const { inode: parent } of directories) {
      for await (const { name, status } of client.inodes.list(parent)) {
        const { inode, kind, mountPoint, hasXattrs, prefix } = status;
        const isPlain =
          kind === "directory" && !mountPoint && hasXattrs !== true && prefix !== "marked";
        if (!isPlain || directories.push({ parent, name, inode }) > maxLeftovers) {
          throw notEmpty(`it contains the ${kind} "${toText(name)}"`);
        }
      }
    }
    for (const { parent, name } of directories.reverse()) await client.inodes.rmdir(parent, name);
  } catch (error) {
    if (!hasCode(error, "NotEmpty", "NotFound", "NotDirectory")) throw error;
    await requireBucket(request);
    throw notEmpty("its content is changing");
  }
  await abortUploads(client, top.inode);
  return { status: 204 };
}

/**
 * Aborts the multipart uploads of a deleted bucket. No request can reach them any more, and their
 * parts would keep occupying the cache.
 */
async function abortUploads({ multipart }: WeirClient, bucket: InodeId): Promise<void> {
  for (;;) {
    const page = multipart.list(bucket, { key: "", id: 0 });
    const uploads = (await page.catch(undefinedOn("PermissionDenied"))) ?? [];
    if (uploads.length === 0) return;
    await Promise.all(uploads.map(({ id }) => multipart.abort(id).catch(undefinedOn("Conflict"))));
  }
}
