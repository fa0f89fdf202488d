/** Schemas that all areas of the API share. URLs in this folder are relative to `/api/v1`. */
import * as z from "zod";

/** A path in a request. Convert it with `fromApiPath`. */
export const apiPath = z
  .string()
  .max(3 * 4096)
  .regex(/^\//, "expected an absolute path")
  .describe("An absolute path. A byte that is not UTF-8 is written as U+FFFD and two hex digits.");

export const pathQuery = z.strictObject({ path: apiPath });

/** A boolean query parameter: `true` or `false` (the default), in any case. */
export const queryFlag = z
  .preprocess(
    (value) => (/^(true|false)$/i.test(String(value)) ? /^t/i.test(String(value)) : value),
    z.boolean(),
  )
  .default(false);

/** The schema of a response without a body. */
export const noContent = z.null().describe("Done");

/** The body of every error response (RFC 9457). */
export const problemDetails = z
  .object({
    title: z.string(),
    status: z.int(),
    code: z.string().describe("Weir's error code, such as NotFound"),
    detail: z.string(),
    outcome: z.enum(["notApplied", "unknown"]).describe("Whether a change may have taken effect"),
  })
  .meta({ id: "ProblemDetails" });
export type ProblemDetails = z.infer<typeof problemDetails>;
