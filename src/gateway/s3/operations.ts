/** Every operation of the S3 API. Any other request is answered with `NotImplemented`. */
import type { S3Operation } from "./request.ts";

export const operations: readonly S3Operation[] = [
  // Buckets, listings and deletion

  // Objects

  // Multipart uploads
];
