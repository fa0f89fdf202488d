/** Schemas of `POST /files/read` and `POST /files/prefetch`. */
import * as z from "zod";
import { maxBatchItems } from "../../rpc/protocol/bulk-reads.ts";
import { apiPath } from "./common.ts";

const fileRange = z.strictObject({
  path: apiPath,
  start: z.int().optional().describe("The first byte; from the end if negative. Default: 0"),
  end: z.int().optional().describe("Exclusive; from the end if negative. Default: the size"),
});

export const readRequest = z.strictObject({ files: z.array(fileRange).max(maxBatchItems) });

export const framesText =
  "Frames of the files, in the order asked. A frame is its kind (1 byte), the length of its " +
  "payload (4 bytes, big-endian) and the payload. Kind 0 has a file's last bytes, and kind 1 " +
  "earlier ones. Kind 2 ends a file with ProblemDetails as JSON, and voids its earlier frames.";

export const prefetchRequest = z.strictObject({ paths: z.array(apiPath).max(maxBatchItems) });

export const prefetchResult = z.object({
  errors: z.array(
    z.object({
      index: z.int().describe("The position of the path in the request"),
      code: z.string().describe("Weir's error code, such as NotFound"),
      detail: z.string(),
    }),
  ),
});
