/** Server-side multipart copy of a large object. Returns the ETag if the server reports one. */
import type { CompletedPart, S3Client } from "@aws-sdk/client-s3";
import type { Guard } from "./fence.ts";
import type { MultipartUploads } from "./multipart.ts";
import type { ObjectProperties } from "./properties.ts";

export function copyParts(
  sdk: typeof import("@aws-sdk/client-s3"),
  client: S3Client,
  target: { readonly Bucket: string; readonly Key: string },
  source: { readonly CopySource: string; readonly CopySourceIfMatch: string | undefined },
  options: {
    readonly size: number;
    readonly partBytes: number;
    readonly properties: ObjectProperties;
    readonly uploads: MultipartUploads;
    readonly guard: Guard;
  },
): Promise<string | undefined> {
  return options.uploads.run(target, options, async (upload, onPart) => {
    const parts: CompletedPart[] = [];
    for (let offset = 0; offset < options.size; offset += options.partBytes) {
      const last = Math.min(offset + options.partBytes, options.size) - 1;
      const PartNumber = parts.length + 1;
      const { CopyPartResult } = await client.send(
        new sdk.UploadPartCopyCommand({
          ...upload,
          ...source,
          PartNumber,
          CopySourceRange: `bytes=${offset}-${last}`,
        }),
      );
      parts.push({ ETag: CopyPartResult?.ETag, PartNumber });
      onPart();
    }
    const MultipartUpload = { Parts: parts };
    const { ETag } = await options.guard((condition) =>
      client.send(
        new sdk.CompleteMultipartUploadCommand({ ...upload, MultipartUpload, ...condition }),
      ),
    );
    return ETag;
  });
}
