/** Schemas for path policies (pins, TTLs, replication, quotas) and migration policies. */
import * as z from "zod";
import { jobProgress } from "./data-jobs.ts";
import { apiPath } from "./common.ts";
import {
  bytesPerSecond,
  count,
  epochMs,
  medium,
  nextCursor,
  pageLimit,
  positive,
  shownPath,
  totalBytes,
} from "./fields.ts";

const simpleKeys = {
  pin: z.strictObject({ medium: medium.optional() }).describe("Keeps the data cached"),
  ttl: z
    .strictObject({ seconds: count, action: z.enum(["free", "delete"]).default("free") })
    .describe("Time to live since the last change. `delete` also removes the file from the UFS."),
  writeType: z.enum(["MUST_CACHE", "ASYNC_THROUGH", "CACHE_THROUGH", "THROUGH"]),
  readType: z.enum(["CACHE", "NO_CACHE", "CACHE_PROMOTE"]),
  writeReplicas: count.describe("Replicas of unpersisted data"),
  strictWriteReplicas: z.boolean().describe("Whether a write with fewer replicas fails"),
  syncIntervalMs: z.int().min(-1).describe("Maximum age of UFS metadata; -1 is unlimited"),
  immutable: z.boolean().describe("Rejects all changes"),
  trashSeconds: count.describe("For how long the trash keeps deleted files; 0 turns it off"),
  commitMarkers: z
    .array(z.string())
    .readonly()
    .describe("Globs for file names that reach the UFS after the files in their directory"),
};

function compoundKeys<T extends z.ZodType>(field: T) {
  return {
    replication: z.strictObject({ min: field, max: field }).describe("Cached replicas per file"),
    quota: z.strictObject({ bytes: field, inodes: field }).describe("Limits for the whole tree"),
    cacheShare: z
      .strictObject({ minBytes: field, maxBytes: field })
      .describe("The least and the most that the tree keeps cached, with all replicas"),
    owner: z
      .strictObject({ uid: field, gid: field, mode: field, umask: field })
      .describe("The owner of new files, and mode bits to set and to clear"),
  };
}

function removable<T extends Record<string, z.ZodType>>(keys: T) {
  const entries = Object.entries(keys).map(([key, schema]) => [key, schema.nullish()]);
  return Object.fromEntries(entries) as { [K in keyof T]: z.ZodOptional<z.ZodNullable<T[K]>> };
}

const policy = z.object({ ...simpleKeys, ...compoundKeys(count.optional()) }).partial();
export type Policy = z.infer<typeof policy>;

/** Response of `GET`, `PATCH` and `DELETE` on `/policy?path=`. */
export const pathPolicy = z.object({
  own: policy.describe("Set on this path"),
  effective: policy.describe("Including inherited settings"),
  sources: z.record(z.string(), shownPath).describe("Where each effective key is set"),
  inactive: z
    .record(z.string(), shownPath)
    .optional()
    .describe("Where an owner's `pin` or `replication` is set that lacks a share of the cache"),
  replicas: z.object({ present: count, min: count, max: count.optional() }).optional(),
  usage: z.object({
    bytes: totalBytes,
    unpersistedBytes: totalBytes,
    files: count,
    directories: count,
    complete: z.boolean().describe("False if part of the tree is not loaded from the UFS yet"),
  }),
  kept: z
    .object({ bytes: totalBytes, inodes: count })
    .optional()
    .describe(
      "At a mount point or a quota: the trash and earlier job outputs, which `usage` omits",
    ),
});
export type PathPolicy = z.infer<typeof pathPolicy>;

/** Body of `PATCH /policy?path=`: `{"pin": {}}` pins, and `{"pin": null}` unpins. */
export const policyChanges = z
  .strictObject(removable({ ...simpleKeys, ...compoundKeys(count.nullish()) }))
  .describe("An absent key stays unchanged, and null removes it");

/** Query parameters of `GET /policies`. */
export const policyQuery = z.strictObject({
  after: z
    .string()
    .regex(/^[0-9]{1,15}$/)
    .optional(),
  limit: pageLimit,
});
export const policyList = z.object({
  policies: z.array(z.object({ path: shownPath, policy })),
  next: nextCursor,
});

const cacheShare = z.object({
  id: count.describe("The label `share_id` of the metrics"),
  path: shownPath.optional().describe("Absent if the directory is in the trash or being removed"),
  minBytes: totalBytes.optional(),
  maxBytes: totalBytes.optional(),
  reservedBytes: totalBytes.describe("The minimum in effect, which covers those of nested shares"),
  overcommitted: z.boolean().describe("The minimums do not fit, so `reservedBytes` is lower"),
  usedBytes: totalBytes.describe("All replicas on live workers, including nested shares"),
  pinnedBytes: totalBytes,
  dirtyBytes: totalBytes,
  evictedBytes: totalBytes.describe("Since the workers started"),
});
export type CacheShare = z.infer<typeof cacheShare>;

/** Response of `GET /cache-shares`. */
export const cacheShareList = z.object({ shares: z.array(cacheShare) });

const rule = {
  from: z.string().describe("The source layer of the union mount"),
  to: z.string().describe("The target layer"),
  copy: z.boolean().default(false).describe("Keep the files in the source layer"),
  olderThanMs: count.optional().describe("Minimum time since the last modification"),
  pattern: z.string().optional().describe("Glob for the path below the policy's directory"),
  minSizeBytes: count.optional(),
  bytesPerSecond,
  everyMs: positive.optional().describe("Interval between runs; only on request if absent"),
};

/** Body of `PUT /migration-policies/{name}` */
export const newDataPolicy = z.strictObject({ path: apiPath, ...rule });
export const nameParams = z.object({ name: z.string().min(1) });

/** Response of `GET /migration-policies/{name}`. */
export const dataPolicy = z.object({
  name: z.string(),
  path: shownPath.optional().describe("Absent if the directory was deleted"),
  ...rule,
  nextRunAtMs: epochMs.optional(),
  runningJob: count.optional().describe("The data job of the current run"),
  runs: z
    .array(jobProgress.extend({ dryRun: z.boolean(), endedAtMs: epochMs }))
    .describe("Recent runs, oldest first"),
});
export type DataPolicy = z.infer<typeof dataPolicy>;

/** Response of `GET /migration-policies`. */
export const dataPolicyList = z.object({ policies: z.array(dataPolicy) });

/** Body of `POST /migration-policies/{name}/run`, which returns a `DataJob` */
export const dataPolicyRun = z
  .strictObject({
    dryRun: z.boolean().default(false).describe("Only count the matching files"),
    bytesPerSecond: bytesPerSecond.describe("Overrides the policy's rate limit"),
  })
  .nullish();
