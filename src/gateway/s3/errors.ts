/** S3's error codes, and their relation to Weir's. Source: S3 API reference, "Error responses". */
import type { OutgoingHttpHeaders } from "node:http";
import { type ErrorCode, WeirError } from "../../lib/errors.ts";
import { toApiMessage } from "../../api/paths.ts";
import { fromText } from "../../client/path-names.ts";

const statusOf = {
  AccessDenied: 403,
  AuthorizationHeaderMalformed: 400,
  AuthorizationQueryParametersError: 400,
  BadDigest: 400,
  BucketAlreadyExists: 409,
  BucketAlreadyOwnedByYou: 409,
  BucketNotEmpty: 409,
  ConditionalRequestConflict: 409,
  EntityTooLarge: 400,
  EntityTooSmall: 400,
  IncompleteBody: 400,
  InsufficientStorage: 507,
  InternalError: 500,
  InvalidAccessKeyId: 403,
  InvalidArgument: 400,
  InvalidBucketName: 400,
  InvalidDigest: 400,
  InvalidPart: 400,
  InvalidPartNumber: 416,
  InvalidPartOrder: 400,
  InvalidRange: 416,
  InvalidRequest: 400,
  InvalidStorageClass: 400,
  InvalidTag: 400,
  InvalidURI: 400,
  KeyTooLongError: 400,
  MalformedTrailerError: 400,
  MalformedXML: 400,
  MaxMessageLengthExceeded: 400,
  MetadataTooLarge: 400,
  MethodNotAllowed: 405,
  MissingContentLength: 411,
  NoSuchBucket: 404,
  NoSuchKey: 404,
  NoSuchUpload: 404,
  NotImplemented: 501,
  OperationAborted: 409,
  /** Not a standard S3 code. The key needs a file at a path that is a directory, or vice versa. */
  PathConflict: 409,
  PreconditionFailed: 412,
  QuotaExceeded: 403,
  RequestTimeTooSkewed: 403,
  SignatureDoesNotMatch: 403,
  SlowDown: 503,
  XAmzContentSHA256Mismatch: 400,
} as const;

export type S3ErrorCode = keyof typeof statusOf;

export class S3Error extends Error {
  readonly code: S3ErrorCode;
  readonly status: number;
  /** Extra headers of the response. */
  readonly headers: OutgoingHttpHeaders;

  constructor(code: S3ErrorCode, message: string, headers: OutgoingHttpHeaders = {}) {
    super(message);
    this.name = "S3Error";
    this.code = code;
    this.status = statusOf[code];
    this.headers = headers;
  }
}

/** Maps Weir's codes to S3's. Transient failures become `SlowDown`, because clients retry it. */
const s3CodeOf: Readonly<Record<ErrorCode, S3ErrorCode>> = {
  NotFound: "NoSuchKey",
  AlreadyExists: "PathConflict",
  NotDirectory: "PathConflict",
  IsDirectory: "PathConflict",
  NotEmpty: "PathConflict",
  PermissionDenied: "AccessDenied",
  NotPermitted: "AccessDenied",
  Unauthenticated: "InvalidAccessKeyId",
  ReadOnly: "AccessDenied",
  InvalidArgument: "InvalidArgument",
  NameTooLong: "KeyTooLongError",
  TooManyLinks: "InvalidRequest",
  CrossMount: "InvalidRequest",
  NoSpace: "InsufficientStorage",
  NoData: "InternalError",
  TooLarge: "EntityTooLarge",
  FileTooLarge: "EntityTooLarge",
  QuotaExceeded: "QuotaExceeded",
  LeaseConflict: "OperationAborted",
  Conflict: "ConditionalRequestConflict",
  LeaseLost: "SlowDown",
  Locked: "OperationAborted",
  Deadlock: "OperationAborted",
  TooManyLocks: "SlowDown",
  VersionConflict: "PreconditionFailed",
  SessionExpired: "SlowDown",
  SequenceForgotten: "SlowDown",
  Stale: "SlowDown",
  WrongCluster: "SlowDown",
  // Not NoSuchKey: a query engine may skip a missing file and return a wrong result.
  // Not a 403 either, which clients report as a problem with their credentials.
  Lost: "InternalError",
  NotSupported: "NotImplemented",
  UfsRejected: "InvalidRequest",
  NotLeader: "SlowDown",
  Busy: "SlowDown",
  DiskFull: "InsufficientStorage",
  Unavailable: "SlowDown",
  DeadlineExceeded: "SlowDown",
  Cancelled: "SlowDown",
  Corrupt: "InternalError",
  ProtocolError: "InternalError",
  ConfigInvalid: "InternalError",
  JobFailed: "InternalError",
  Internal: "InternalError",
};

/**
 * Converts any thrown value. The message of an unexpected error is withheld.
 * @param subject The bucket and key of the request, for the message.
 */
export function toS3Error(
  thrown: unknown,
  subject?: { readonly bucket: string; readonly key: string },
): S3Error {
  if (thrown instanceof S3Error) return thrown;
  if (!(thrown instanceof WeirError)) {
    return new S3Error("InternalError", "Cannot serve the request: see the gateway's log");
  }
  if (thrown.cause instanceof S3Error) return thrown.cause;
  const path = subject && fromText(`/${subject.bucket}/${subject.key}`.replace(/(?<=.)\/$/s, ""));
  return new S3Error(s3CodeOf[thrown.code], toApiMessage(thrown.message, path));
}
