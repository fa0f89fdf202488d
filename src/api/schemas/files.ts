/** Files and directories. Sizes are in bytes, and times in milliseconds since the Unix epoch. */
import * as z from "zod";
import { apiPath, pathQuery, queryFlag } from "./common.ts";

const mode = z
  .string()
  .regex(/^[0-7]{3,4}$/, 'expected octal digits, such as "644"')
  .describe("Permission bits in octal");
const inode = z.coerce.number().int().min(1);
const userId = z.int().min(0).max(0xffff_fffe);
const timeMs = z.number().min(-8.64e15).max(8.64e15);
const writeType = z.enum(["MUST_CACHE", "ASYNC_THROUGH", "CACHE_THROUGH", "THROUGH"]);
const parents = "Create missing parent directories";
const cache = queryFlag.describe("Also return `cachedBytes` and `pinned`");

export const fileInfo = z
  .object({
    path: z.string(),
    name: z.string(),
    kind: z.enum(["file", "directory", "symlink", "fifo", "socket", "charDevice", "blockDevice"]),
    size: z.int().describe("Bytes in a file, or known entries in a directory"),
    inode: z.int(),
    mode,
    uid: z.int(),
    gid: z.int(),
    nlink: z.int(),
    atimeMs: z.number(),
    mtimeMs: z.number(),
    ctimeMs: z.number(),
    etag: z.string().optional().describe("Identifies a file's content; includes the quotes"),
    baseEtag: z
      .string()
      .optional()
      .describe("If the latest changes were appends: the ETag from before the first of them"),
    persistence: z.enum(["none", "pending", "persisted"]),
    mountPoint: z.boolean(),
    hasAcl: z
      .boolean()
      .optional()
      .describe("It has an ACL, whose mask is the group bits of `mode`"),
    target: z.string().optional().describe("The target of a symbolic link"),
    rdev: z.number().optional().describe("The number of a device: major × 2^32 + minor"),
    lineageId: z.int().optional().describe("The job that produces the file"),
    writeType: writeType.optional(),
    attributesPending: z.boolean().optional().describe("Mode, owner and times are placeholders"),
    cachedBytes: z
      .int()
      .optional()
      .describe("Bytes of a file that are cached; estimated for huge files"),
    pinned: z.boolean().optional().describe("A pin applies, possibly from a parent directory"),
  })
  .meta({ id: "FileInfo" });
export type FileInfo = z.infer<typeof fileInfo>;

/** Query parameters of `GET /files/stat`, which returns `fileInfo`. */
export const statQuery = pathQuery.extend({
  follow: queryFlag.describe("Follow a final symbolic link"),
  cache,
});

/** Query parameters of `GET /files/list`, which returns `fileList`. */
export const listQuery = pathQuery.extend({
  after: z.string().max(765).optional().describe("Start after this name, which need not exist"),
  limit: z.coerce.number().int().min(1).max(5000).default(500),
  namesOnly: queryFlag.describe("Skip attributes that cost one UFS request per entry"),
  cache,
});

export const fileList = z.object({
  entries: z.array(fileInfo).describe("In the byte order of their names"),
  next: z.string().optional().describe("`after` for the next page; absent on the last one"),
});
export type FileList = z.infer<typeof fileList>;

/** File content, which is streamed and never parsed. */
export const fileBytes = z.unknown().meta({ type: "string", format: "binary" });

/** Query parameters of `PUT /files/content` and `POST /files/append`. Both return `fileInfo`. */
export const writeQuery = pathQuery.extend({
  parents: queryFlag.describe(parents),
  mode: mode.optional(),
  writeType: writeType.optional(),
  writeReplicas: z.coerce.number().int().min(1).max(8).optional(),
});

/** Query parameters of `POST /files/append-at`. */
export const appendAtQuery = z.strictObject({
  inode: inode.describe("Identifies the file even after a rename"),
  offset: z.coerce.number().int().min(0).describe("The size that the file must have"),
  resume: queryFlag.describe("Skip the bytes that an earlier attempt of this request has stored"),
  durability: z
    .enum(["flush", "close", "fsync"])
    .default("close")
    .describe("`close` and `fsync` make the file durable. `flush` never waits for the UFS"),
});

/** The conditional request headers that `PUT /files/content` accepts. */
export const writeHeaders = z.looseObject({
  "if-match": z.string().optional(),
  "if-none-match": z.string().optional(),
  "if-unmodified-since": z.string().optional(),
});

/** Query parameters of the routes that return a file's content. */
export const readQuery = pathQuery.extend({
  inode: inode.optional().describe("Read this inode, which may have been renamed from `path`"),
  baseEtag: z
    .string()
    .optional()
    .describe("Like If-Match, but allows appends. Pass the file's `baseEtag`, or else its `etag`"),
});
export type ReadQuery = z.infer<typeof readQuery>;

/** Request headers of `GET /files/content` and `HEAD /files/content`. */
export const readHeaders = writeHeaders.extend({
  range: z.string().optional(),
  "if-range": z.string().optional(),
  "if-modified-since": z.string().optional(),
});

/** `POST /files/download?path=` takes this HTML form, and returns the file as an attachment. */
export const downloadForm = z.object({ token: z.string().optional() });

/** Query parameters of `DELETE /files`. */
export const deleteQuery = pathQuery.extend({ recursive: queryFlag });

/** Request body of `POST /files/mkdir`, which returns `fileInfo`. */
export const mkdirRequest = z.strictObject({
  path: apiPath,
  parents: z.boolean().default(false).describe(`${parents}, and accept an existing directory`),
  mode: mode.optional(),
});

/** Response of `GET /files/actions?path=`. */
export const allowedActions = z.object({
  actions: z
    .array(z.enum(["read", "create", "load", "free", "persist", "pin", "unpin"]))
    .readonly()
    .describe("`create` adds a file to a directory. A data job on a tree may still skip files."),
});
export type AllowedActions = z.infer<typeof allowedActions>;

/** Request body of `POST /files/rename`. */
export const renameRequest = z.strictObject({
  from: apiPath,
  to: apiPath,
  noReplace: z.boolean().default(false).describe("Fail if the target exists"),
});

/** Request body of `POST /files/sync`. */
export const syncRequest = z.strictObject({
  path: apiPath,
  scope: z
    .enum(["none", "name", "directory", "tree"])
    .default("directory")
    .describe("Load nothing, the path itself, also its entries, or everything below it"),
  mount: z.int().min(0).optional().describe("Fail unless the path is on the mount with this id"),
});

/** Response of `POST /files/settle`. */
export const settled = z.object({
  done: z.boolean().describe("False if write-back is still running; repeat the request"),
});

/** Request body of `PATCH /files/attributes`, which returns `fileInfo`. */
export const attributeChanges = z
  .strictObject({ mode, uid: userId, gid: userId, atimeMs: timeMs, mtimeMs: timeMs })
  .partial();

/** Query parameters of `GET /files/locations`, which returns `fileLocations`. */
export const locationsQuery = pathQuery.extend({
  offset: z.coerce.number().int().min(0).default(0),
  length: z.coerce.number().int().min(0).optional(),
});

export const fileLocations = z.object({
  size: z.int(),
  etag: z.string(),
  blockSizeBytes: z.int(),
  persistence: fileInfo.shape.persistence,
  blocks: z.array(
    z.object({
      offset: z.int(),
      length: z.int(),
      hosts: z.array(z.string()).describe("Empty for a hole, or a range that is not cached"),
      workers: z.array(z.int()),
    }),
  ),
  workers: z
    .array(z.object({ id: z.int(), host: z.string(), address: z.string(), bytes: z.int() }))
    .describe("The workers in `blocks`, with the number of bytes that each one has"),
  ufs: z
    .object({ mountId: z.int(), path: z.string() })
    .optional()
    .describe("Where it is persisted"),
});
export type FileLocations = z.infer<typeof fileLocations>;
