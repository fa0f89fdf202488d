/** Every operation of the S3 API. Any other request is answered with `NotImplemented`. */
import { bucketOperations } from "./buckets.ts";
import { deleteOperations } from "./delete.ts";
import { listOperations } from "./listing/list-objects.ts";
import { multipartOperations } from "./multipart/operations.ts";
import { attributesOperation } from "./objects/attributes.ts";
import { getOperations } from "./objects/get.ts";
import { putOperations } from "./objects/put.ts";
import { tagOperations } from "./objects/tags.ts";
import type { S3Operation } from "./request.ts";

export const operations: readonly S3Operation[] = [
  // Buckets, listings and deletion
  ...bucketOperations,
  ...listOperations,
  ...deleteOperations,

  // Objects
  ...getOperations,
  ...putOperations,
  ...tagOperations,
  attributesOperation,

  // Multipart uploads
  ...multipartOperations,
];
