/** Every operation of the S3 API. Any other request is answered with `NotImplemented`. */
import { attributesOperation } from "./objects/attributes.ts";
import { getOperations } from "./objects/get.ts";
import { putOperations } from "./objects/put.ts";
import { tagOperations } from "./objects/tags.ts";
import type { S3Operation } from "./request.ts";

export const operations: readonly S3Operation[] = [
  // Buckets, listings and deletion

  // Objects
  ...getOperations,
  ...putOperations,
  ...tagOperations,
  attributesOperation,

  // Multipart uploads
];
