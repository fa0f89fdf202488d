/** Schemas for the write-back queue and for conflicts with changes made directly in a UFS. */
import * as z from "zod";
import { apiPath, queryFlag } from "./common.ts";
import { count, epochMs, nextCursor, pageLimit, positive, shownPath } from "./fields.ts";

const operation = z.object({
  id: count.optional().describe("Absent if the state is `notQueued`"),
  mountId: count,
  kind: z.enum(["persist", "delete", "rename", "mkdir", "symlink", "migrate", "setAttributes"]),
  path: shownPath,
  to: shownPath.optional().describe("The target of a rename"),
  state: z
    .enum(["waiting", "inFlight", "failed", "notQueued"])
    .describe("`failed` needs a retry or discard"),
  attempts: count.describe("Failed attempts"),
  error: z.string().optional().describe("The error of the last attempt"),
  ageMs: count
    .optional()
    .describe("Time since it, or the first upload that it supersedes, was queued"),
  reason: z.string().describe("What it waits for, such as `noSlot`, `backoff` or `mustCache`"),
  detail: z.string().describe("The reason in words"),
  blocker: count.optional().describe("The id of the operation that must end first"),
  ahead: count.optional().describe("Behind a backlog: earlier operations of the same mount"),
  nextAttemptMs: count.optional().describe("Time until the next retry"),
});
export type WritebackOperation = z.infer<typeof operation>;

/** Query parameters of `GET /writeback`. */
export const writebackQuery = z.strictObject({
  path: apiPath
    .optional()
    .describe("List the changes at or below this path, with the files for which nothing is queued"),
  failed: queryFlag.describe("List only failed operations"),
  after: z
    .string()
    .regex(/^[0-9]{1,9}-[0-9]{1,15}(-[0-9]{1,15}|-f[\w-]*)?$/)
    .optional(),
  limit: pageLimit,
});
export const writebackPage = z.object({
  total: count.describe("Length of the whole queue"),
  oldestMs: count.optional().describe("Age of the oldest change in the whole queue"),
  operations: z.array(operation),
  next: nextCursor,
});
export type WritebackPage = z.infer<typeof writebackPage>;

const all = z.strictObject({ all: z.literal(true) });

/** Body of `POST /writeback/retry` and `POST /writeback/discard` */
export const operationChoice = z.union([z.strictObject({ ids: z.array(positive).max(1000) }), all]);
export const affected = z.object({ count });

const conflictId = z.string().regex(/^[A-Za-z0-9_-]+$/);
const conflict = z.object({
  id: conflictId,
  kind: z.enum([
    "copy",
    "partialCopy",
    "interrupted",
    "notDeleted",
    "notRenamed",
    "notLinked",
    "refused",
  ]),
  path: shownPath,
  detail: z.string(),
  atMs: epochMs,
});
export type Conflict = z.infer<typeof conflict>;

/** Query parameters of `GET /conflicts`. */
export const conflictQuery = z.strictObject({ after: conflictId.optional() });
export const conflictPage = z.object({ conflicts: z.array(conflict), next: nextCursor });
export type ConflictPage = z.infer<typeof conflictPage>;

/** Body of `POST /conflicts/dismiss` */
export const conflictChoice = z.union([
  z.strictObject({ ids: z.array(conflictId).max(1000) }),
  all,
]);

/** Response of `POST /writeback/revert`, whose request body is `{"path": ...}`. */
export const reverted = z.object({
  finished: z
    .boolean()
    .describe("If false, the revert completes once earlier write-back operations finish"),
});
