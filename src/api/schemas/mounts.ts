/** Schemas for UFS mounts. Credentials can be set but never read. */
import * as z from "zod";
import { pathQuery, queryFlag, apiPath } from "./common.ts";
import { count, shownPath, textMap } from "./fields.ts";
import { indexSource } from "./data-sets.ts";

const uri = z
  .string()
  .describe("Such as file:///srv/data, s3://bucket/prefix, gs://bucket/prefix or https://host/dir");
const shownUfs = {
  uri,
  readOnly: z.boolean(),
  options: textMap.describe("UFS options, without credentials"),
};

export const mount = z.object({
  id: count,
  path: shownPath,
  ...shownUfs,
  immutable: z.boolean().describe("A data set: read-only, and changed only by an explicit sync"),
  asOf: z.string().optional().describe("The time at which it shows its bucket, in ISO 8601"),
  generationOf: z
    .object({ path: shownPath, number: count })
    .optional()
    .describe("The data set and the generation that it shows"),
  shared: z.boolean().describe("If false, only its owner and admins have access"),
  pendingWriteback: count.describe("Queued and running write-back operations"),
  unhealthy: z
    .array(
      z.object({ worker: count, forMs: count, reason: z.string(), layer: z.string().optional() }),
    )
    .describe("Workers that cannot reach the UFS"),
  layers: z
    .array(z.object({ name: z.string(), ...shownUfs }))
    .optional()
    .describe("The layers of a union, highest priority first"),
  writeLayer: z.string().optional(),
});
export type Mount = z.infer<typeof mount>;

/** `GET /mounts` */
export const mountList = z.object({ mounts: z.array(mount) });
export type MountList = z.infer<typeof mountList>;

/** `GET /mounts/savings` */
export const cacheSavings = z.object({
  sinceMs: z.number().describe("When counting began, since the Unix epoch"),
  mounts: z.array(
    mount.pick({ id: true, path: true, uri: true }).extend({
      readBytes: z.number().describe("Persisted data that clients and jobs read"),
      fetchedBytes: z.number().describe("Fetched from the UFS, including read-ahead and load jobs"),
      savedBytes: z.number().describe("readBytes minus fetchedBytes, or 0"),
      readRequests: z.number().describe("Sequential runs of reads"),
      fetchRequests: z.number().describe("Reads of file data from the UFS"),
      requests: z
        .record(z.enum(["get", "head", "list", "put", "delete"]), z.number())
        .describe("All requests to the UFS, with retries. `put` includes copies and parts."),
      savedRequests: z.number().describe("readRequests minus get, head and list, or 0"),
      passthroughBytes: z.number().describe("Files opened with FUSE passthrough; not in readBytes"),
    }),
  ),
});
export type CacheSavings = z.infer<typeof cacheSavings>;

const givenUfs = {
  readOnly: z.boolean().default(false),
  options: textMap
    .default({})
    .describe(
      "UFS options, such as endpoint, accessKey, secretKey, maxBytesPerSecond and maxRequestsPerSecond",
    ),
};
const overlap = z.boolean().describe("Allow storage that another mount also covers");

/** Body of `POST /mounts`, which returns the `Mount` */
export const newMount = z.strictObject({
  path: apiPath,
  uri: uri.optional(),
  ...givenUfs,
  immutable: mount.shape.immutable.default(false),
  asOf: z.iso
    .datetime({ offset: true, error: "expected a time with a zone, such as 2026-03-01T14:30:00Z" })
    .optional()
    .describe("Show a versioned S3 bucket as it was at this time. Implies `immutable`."),
  source: indexSource.optional().describe("Names the objects of a data set. Implies `immutable`."),
  shared: z
    .boolean()
    .optional()
    .describe(
      "If false, only its owner and admins have access. Default: true, but false for a data set.",
    ),
  overlap: overlap.default(false),
  layers: z
    .array(z.strictObject({ name: z.string(), uri, ...givenUfs }))
    .optional()
    .describe("Instead of `uri`: the layers of a union, highest priority first"),
  writeLayer: z.string().optional().describe("The layer that receives writes"),
});

const ufsChanges = {
  readOnly: z.boolean().optional(),
  set: textMap.default({}).describe("UFS options to set"),
  unset: z.array(z.string()).default([]).describe("UFS options to remove"),
};

/** Body of `PATCH /mounts?path=`, which returns the `Mount` */
export const mountChanges = z.strictObject({
  ...ufsChanges,
  immutable: mount.shape.immutable.optional(),
  shared: mount.shape.shared.optional(),
  overlap: overlap.optional(),
  acceptDisks: z.boolean().describe("Accept the disks that a local UFS is on now").optional(),
  layers: z
    .array(z.strictObject({ name: z.string(), uri: uri.optional(), ...ufsChanges }))
    .optional()
    .describe("All layers of a union in their new order. Only new layers need `uri`."),
});

/** Query of `DELETE /mounts` */
export const unmountQuery = pathQuery.extend({
  force: queryFlag.describe("Discard unpersisted changes"),
});
export const unmounted = z.object({
  discarded: count.describe("Number of write-back operations discarded"),
});
