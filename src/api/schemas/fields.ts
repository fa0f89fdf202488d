/** Fields that several administrative schemas share. A value that does not apply is omitted. */
import * as z from "zod";

export const count = z.int().min(0);
export const positive = z.int().min(1);
/** A sum of sizes in bytes. It may exceed 2^53, because sparse files can be huge. */
export const totalBytes = z.number().min(0);
export const epochMs = z.number().describe("Milliseconds since 1970");
export const medium = z.enum(["MEM", "SSD", "HDD"]);
export const textMap = z.record(z.string(), z.string());
export const bytesPerSecond = positive.optional().describe("Rate limit; unlimited if absent");

export const shownPath = z.string().describe("Absolute path");

export const idText = z.coerce.number().int().min(1);
export const idParams = z.object({ id: idText });
export const pageLimit = z.coerce.number().int().min(1).max(1000).default(100);
export const nextCursor = z
  .string()
  .optional()
  .describe("Pass as `after` to continue, even if this page is empty. Absent on the last page.");
