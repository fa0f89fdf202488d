/**
 * Decodes and verifies the body of a request.
 *
 * Invariant: the iteration ends normally only if every length, signature and digest is correct.
 */
import { assert } from "../../../lib/assert.ts";
import { checksumAlgorithms } from "../../../lib/object-properties.ts";
import {
  type ChecksumAlgorithm,
  checksumHeader,
  createHasher,
  digestText,
  parseChecksumAlgorithm,
} from "../checksums.ts";
import { S3Error } from "../errors.ts";
import type { RequestBody, S3Request } from "../request.ts";
import { StreamHashes } from "../stream-hashes.ts";
import { ChunkDecoder } from "./aws-chunked.ts";
import type { ChunkVerifier } from "../auth/signature.ts";

type Headers = S3Request["headers"];
type Digests = ReturnType<RequestBody["digests"]>;

const modes = new Map<string, Payload["chunks"]>([
  ["UNSIGNED-PAYLOAD", undefined],
  ["STREAMING-UNSIGNED-PAYLOAD-TRAILER", "unsigned"],
  ["STREAMING-AWS4-HMAC-SHA256-PAYLOAD", "signed"],
  ["STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER", "signed"],
]);

/** The encoding of a body, and its announced size and digests (in hex) after decoding. */
interface Payload {
  readonly chunks: "signed" | "unsigned" | undefined;
  readonly size: number | undefined;
  readonly sha256: string | undefined;
  readonly md5: string | undefined;
}

/** @throws S3Error `InvalidArgument`, `InvalidDigest` */
export function payloadOf(headers: Headers): Payload {
  const mode = headers["x-amz-content-sha256"] ?? "UNSIGNED-PAYLOAD";
  const sha256 = /^[\da-f]{64}$/i.test(mode) ? mode.toLowerCase() : undefined;
  if (sha256 === undefined && !modes.has(mode)) {
    throw new S3Error("InvalidArgument", `Cannot use "${mode}" as x-amz-content-sha256`);
  }
  const chunks = modes.get(mode);
  // Honor x-amz-decoded-content-length even if the body is not declared as chunked. A mislabeled
  // chunked body then fails the length check instead of being stored with its framing.
  const size =
    headers["x-amz-decoded-content-length"] ?? (chunks ? undefined : headers["content-length"]);
  if (size !== undefined && !/^\d{1,15}$/.test(size)) {
    throw new S3Error("InvalidArgument", `Cannot use "${size}" as the length of the body`);
  }
  const md5 = headers["content-md5"]?.toString();
  if (md5 !== undefined && !/^[A-Za-z\d+/]{22}==$/.test(md5)) {
    throw new S3Error("InvalidDigest", "Cannot use Content-MD5: expected 16 bytes in base64");
  }
  return {
    chunks,
    size: size === undefined ? undefined : Number(size),
    sha256,
    md5: md5 && Buffer.from(md5, "base64").toString("hex"),
  };
}

interface BodyOptions {
  readonly headers: Headers;
  /** Undefined with `security.insecure`. */
  readonly verifyChunk: ChunkVerifier | undefined;
  /** The checksum to compute, and to compare with its header or trailer if there is one. */
  readonly algorithm: ChecksumAlgorithm | undefined;
}

/** @param open Starts the transfer. It is called on the first read. */
export function verifiedBody(
  open: () => AsyncIterable<Buffer> | Iterable<Buffer>,
  { headers, verifyChunk, algorithm }: BodyOptions,
): RequestBody {
  const payload = payloadOf(headers);
  let digests: Digests | undefined;

  async function* read(): AsyncGenerator<Buffer> {
    const { chunks } = payload;
    const decoder = chunks && new ChunkDecoder(chunks === "signed" ? verifyChunk : undefined);
    const hashes = new StreamHashes(payload.sha256 === undefined ? ["md5"] : ["md5", "sha256"]);
    const hasher = algorithm && createHasher(algorithm);
    let size = 0;
    let md5: string | undefined;
    let sha256: string | undefined;
    try {
      for await (const input of open()) {
        for (const piece of decoder?.push(input) ?? [input]) {
          size += piece.length;
          if (size > (payload.size ?? size)) throw wrongSize(payload);
          hasher?.update(piece);
          await hashes.update(piece);
          yield piece;
        }
      }
    } finally {
      [md5, sha256] = await hashes.end();
    }
    const trailers = decoder?.end() ?? new Map<string, string>();
    if (size !== (payload.size ?? size)) throw wrongSize(payload);
    if (sha256 !== payload.sha256) {
      throw new S3Error("XAmzContentSHA256Mismatch", mismatch("x-amz-content-sha256"));
    }
    const checksum = algorithm && { algorithm, value: await digestText(hasher!) };
    const actual = { size, md5: md5!, ...(checksum && { checksum }) };
    if (actual.md5 !== (payload.md5 ?? actual.md5)) {
      throw new S3Error("BadDigest", mismatch("Content-MD5"));
    }
    verifyChecksum(actual, headers, trailers);
    digests = actual;
  }

  let isUsed = false;
  return {
    [Symbol.asyncIterator]() {
      assert(!isUsed, "a body can be read only once");
      isUsed = true;
      return read();
    },
    digests() {
      assert(digests !== undefined, "the body has not ended");
      return digests;
    },
  };
}

/**
 * Returns the algorithm of the body's checksum, or `required` if the client names none.
 * @throws S3Error `InvalidRequest` if there are several; `NotImplemented` for an unknown one
 */
export function checksumAlgorithmOf(
  headers: Headers,
  required: ChecksumAlgorithm | undefined,
): ChecksumAlgorithm | undefined {
  const named = new Set(checksumAlgorithms.filter((each) => checksumHeader(each) in headers));
  const { "x-amz-trailer": trailer, "x-amz-sdk-checksum-algorithm": preferred } = headers;
  if (trailer) named.add(parseChecksumAlgorithm(trailer.replace(/^x-amz-checksum-/i, "")));
  if (required !== undefined) named.add(required);
  if (named.size > 1) {
    const names = [...named].join(" and ");
    throw new S3Error("InvalidRequest", `Cannot use the checksums ${names} in one upload`);
  }
  return [...named][0] ?? (preferred ? parseChecksumAlgorithm(preferred) : undefined);
}

function verifyChecksum({ checksum }: Digests, headers: Headers, trailers: Map<string, string>) {
  if ([...trailers.keys()].join() !== (headers["x-amz-trailer"] ?? "").toLowerCase()) {
    throw new S3Error("MalformedTrailerError", mismatch("x-amz-trailer"));
  }
  if (checksum === undefined) return;
  const name = checksumHeader(checksum.algorithm);
  for (const sent of [headers[name], trailers.get(name)]) {
    if ((sent ?? checksum.value) !== checksum.value) throw new S3Error("BadDigest", mismatch(name));
  }
}

function mismatch(header: string): string {
  return `Cannot accept the body: it does not match ${header}`;
}

function wrongSize({ size }: Payload): S3Error {
  return new S3Error("IncompleteBody", `Cannot accept the body: expected ${size} bytes`);
}
