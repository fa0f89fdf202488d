/** Range scans over multipart uploads. */
import { decode } from "../../lib/codec/schema.ts";
import { type UploadPart, uploadPart } from "../../rpc/protocol/multipart.ts";
import type { StateReader } from "../metastore/types.ts";
import { uploadPartRange } from "../state/core/keys.ts";

/** Returns the first `limit` parts with a number above `after`. */
export async function partsPage(
  reader: StateReader,
  { upload, after, limit }: { upload: number; after: number; limit: number },
): Promise<UploadPart[]> {
  const rows = limit === 0 ? [] : await reader.iterate(uploadPartRange(upload, after), limit);
  return rows.map(([key, value]) => decode(uploadPart, value, key));
}
