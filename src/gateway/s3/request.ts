/** The interface between the S3 server and the handlers of its operations. */
import type { IncomingHttpHeaders, OutgoingHttpHeaders, ServerResponse } from "node:http";
import type { WeirClient } from "../../client/client.ts";
import type { Gateway } from "../context.ts";
import type { Checksum, ChecksumAlgorithm } from "./checksums.ts";
import type { XmlDocument } from "./xml.ts";

/** An authenticated request. */
export interface S3Request {
  readonly gateway: Gateway;
  /** Has the permissions of the user who signed the request. */
  readonly client: WeirClient;
  readonly user: { readonly name: string; readonly uid: number };
  readonly method: string;
  /** Unicode text, or empty. Convert it with `bucketPath`, which also validates it. */
  readonly bucket: string;
  /** Unicode text, or empty. Convert it with `objectPath`, which also validates it. */
  readonly key: string;
  /** Decoded parameters. One without a value, such as `?uploads`, maps to "". */
  readonly query: ReadonlyMap<string, string>;
  /**
   * Lower-case names and latin1 values. Includes the `x-amz-` headers that a presigned URL carries
   * in its query. `content-encoding` does not include `aws-chunked`.
   */
  readonly headers: IncomingHttpHeaders & Readonly<Record<`x-amz-${string}`, string | undefined>>;
  /** The size of the decoded body in bytes, if the client announced it. */
  readonly contentLength: number | undefined;
  /** For handlers that stream their response. */
  readonly response: ServerResponse;
  /**
   * Returns the decoded body, which can be read once.
   * @param algorithm A checksum to compute even if the client sent none.
   * @throws S3Error if a digest header is malformed, or uses an algorithm other than `algorithm`
   */
  body(algorithm?: ChecksumAlgorithm): RequestBody;
}

/**
 * The first read sends `100 Continue`. If a length, signature or digest is wrong, the iteration
 * throws an `S3Error` instead of ending, so no data may be published before the end.
 */
export interface RequestBody extends AsyncIterable<Buffer> {
  /** Returns the verified digests, with `md5` in hex. Call it after the iteration has ended. */
  digests(): { readonly size: number; readonly md5: string; readonly checksum?: Checksum };
}

export interface S3Reply {
  /** Default: 200. */
  readonly status?: number;
  /** Undefined values are left out. */
  readonly headers?: OutgoingHttpHeaders;
  /**
   * Use a promise for work that may outlast the client's read timeout. After a few seconds, the
   * server sends status 200 and then white space, and reports a failure in the body as S3 does.
   */
  readonly xml?: XmlDocument | Promise<XmlDocument>;
}

export interface S3Operation {
  /** The name in the S3 API reference, such as `PutObject`. */
  readonly name: string;
  readonly method: "GET" | "HEAD" | "PUT" | "POST" | "DELETE";
  readonly target: "service" | "bucket" | "object";
  /**
   * Query parameters or `x-amz-` headers that must all be present, such as `uploadId` and
   * `x-amz-copy-source`. The matching operation with the most selectors serves the request.
   */
  readonly selectors?: readonly string[];
  /** The other query parameters that the handler understands. A final `*` matches any suffix. */
  readonly query?: readonly string[];
  /**
   * The other `x-amz-` and `if-` headers that the handler understands. A final `*` matches any
   * suffix. Headers for the signature and for the body's checksum need not be listed.
   */
  readonly headers?: readonly string[];
  /** The `x-amz-checksum-` headers describe the object, so `body()` must not verify them. */
  readonly checksumIsOfObject?: boolean;
  /**
   * Returns the reply, or undefined after writing `request.response` itself. The server converts a
   * `WeirError`; `NotFound` becomes `NoSuchBucket` or `NoSuchKey`, whichever applies.
   */
  readonly handle: (request: S3Request) => Promise<S3Reply | undefined>;
}
