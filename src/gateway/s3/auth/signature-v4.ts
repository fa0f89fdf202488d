/**
 * Verifies AWS Signature Version 4, in a header or in a presigned URL. Any region is accepted.
 * Source: S3 API reference, "Authenticating Requests (AWS Signature Version 4)".
 */
import { createHmac, hash } from "node:crypto";
import { LRUCache } from "lru-cache";
import { S3Error } from "../errors.ts";
import { type ParsedRequest, splitAt } from "../server/parse.ts";
import {
  checkExpiry,
  deniedError,
  isSameSignature,
  maxLifetimeSeconds,
  mismatchError,
  type Signature,
} from "./signature.ts";

const algorithm = "AWS4-HMAC-SHA256";
const emptySha256 = hash("sha256", "");
const maxSkewMs = 15 * 60_000;
/** Signing keys are cached, because deriving one costs more than the rest of the verification. */
const signingKeys = new LRUCache<string, Buffer>({ max: 1024 });

interface Fields {
  readonly accessKeyId: string;
  /** `DATE/REGION/s3/aws4_request`. */
  readonly scope: string;
  /** Such as `20130524T000000Z`. */
  readonly timestamp: string;
  readonly signedHeaders: readonly string[];
  readonly signature: string;
}

/** @throws S3Error if the signature is missing, malformed or expired, or covers too little */
export function parseSignatureV4(request: ParsedRequest, nowMs: number): Signature {
  const fields = parseFields(request, nowMs);
  // Reject unsigned `x-amz-` headers. Otherwise the holder of a presigned upload URL could, for
  // example, add x-amz-copy-source to read the signer's files.
  const unsigned = Object.keys(request.rawHeaders)
    .filter((name) => name.startsWith("x-amz-") && name !== "x-amz-content-sha256")
    .concat("host")
    .find((name) => !fields.signedHeaders.includes(name));
  if (unsigned !== undefined) throw deniedError(`the header "${unsigned}" is not signed`);
  return {
    accessKeyId: fields.accessKeyId,
    verify(secret) {
      const { scope, timestamp } = fields;
      const key = signingKey(secret, scope);
      const sign = (kind: string, digests: string) =>
        createHmac("sha256", key)
          .update(`${kind}\n${timestamp}\n${scope}\n${digests}`)
          .digest("hex");
      let previous = fields.signature;
      const isSigned = (canonical: Buffer) =>
        isSameSignature(sign(algorithm, hash("sha256", canonical)), previous);
      if (!someCanonicalRequest(request, fields, isSigned)) throw mismatchError();
      return (kind, sha256, sent) => {
        const digests = kind === "PAYLOAD" ? [previous, emptySha256, sha256] : [previous, sha256];
        previous = sign(`${algorithm}-${kind}`, digests.join("\n"));
        if (!isSameSignature(previous, sent)) throw mismatchError();
      };
    },
  };
}

function parseFields(request: ParsedRequest, nowMs: number): Fields {
  const { authorization = "" } = request.headers;
  const isPresigned = request.query.has("X-Amz-Algorithm");
  if (!isPresigned && authorization === "") {
    throw deniedError("the request is not signed. Hint: create a key with weir token create --s3");
  }
  const [scheme, list] = splitAt(authorization, " ");
  const inHeader = new Map(list.split(",").map((each) => splitAt(each.trim(), "=")));
  const field = (name: string) =>
    (isPresigned ? request.query.get(`X-Amz-${name}`) : inHeader.get(name)) ?? "";
  if ((isPresigned ? field("Algorithm") : scheme) !== algorithm) {
    throw new S3Error("InvalidRequest", `Cannot authenticate: please use ${algorithm}`);
  }
  if (!isPresigned && request.headers["x-amz-content-sha256"] === undefined) {
    throw new S3Error("InvalidRequest", "Cannot authenticate: expected x-amz-content-sha256");
  }
  const timestamp = checkTime(request, isPresigned ? field("Expires") : undefined, nowMs);
  const [accessKeyId, scope] = splitAt(field("Credential"), "/");
  const day = timestamp.slice(0, 8);
  if (/^(\d{8})\/[^/]{0,64}\/s3\/aws4_request$/.exec(scope)?.[1] !== day) {
    throw new S3Error(
      isPresigned ? "AuthorizationQueryParametersError" : "AuthorizationHeaderMalformed",
      `Cannot authenticate: expected the credential KEY/${day}/REGION/s3/aws4_request`,
    );
  }
  // Remove duplicates. An attacker could otherwise list a long header many times, and make the
  // gateway hash a huge text.
  const signedHeaders = [...new Set(field("SignedHeaders").split(";"))];
  return { accessKeyId, scope, timestamp, signedHeaders, signature: field("Signature") };
}

/** Returns the timestamp to sign. `expires` is the lifetime of a presigned URL, in seconds. */
function checkTime({ headers }: ParsedRequest, expires: string | undefined, nowMs: number): string {
  const text = headers["x-amz-date"] ?? headers.date ?? "";
  const compact = /^(\d{4})(\d\d)(\d\dT\d\d)(\d\d)(\d\dZ)$/;
  const signedAtMs = Date.parse(text.replace(compact, "$1-$2-$3:$4:$5"));
  if (Number.isNaN(signedAtMs)) throw deniedError("expected a valid x-amz-date or Date");
  const ageMs = nowMs - signedAtMs;
  if (ageMs < -maxSkewMs || (expires === undefined && ageMs > maxSkewMs)) {
    throw new S3Error(
      "RequestTimeTooSkewed",
      "Cannot authenticate: the client's clock is more than 15 minutes from the gateway's",
    );
  }
  if (expires !== undefined) {
    if (!/^[1-9]\d*$/.test(expires) || Number(expires) > maxLifetimeSeconds) {
      throw deniedError(`expected X-Amz-Expires from 1 to ${maxLifetimeSeconds} seconds`);
    }
    // Seven days is a common default, and must work at once if the signer's clock is a little fast.
    checkExpiry(Number(expires) * 1000 - (ageMs < 0 && ageMs >= -60_000 ? 0 : ageMs));
  }
  return compact.test(text) ? text : new Date(signedAtMs).toISOString().replace(/[-:]|\.\d+/g, "");
}

/**
 * Tests each form that a client may have signed. Clients disagree on whether to encode the path
 * again, and some sign a header as UTF-8 but send it as latin1.
 */
function someCanonicalRequest(
  { method, rawPath, rawHeaders, query, headers }: ParsedRequest,
  { signedHeaders }: Fields,
  test: (canonical: Buffer) => boolean,
): boolean {
  const parameters = [...query]
    .filter(([name]) => name !== "X-Amz-Signature")
    .map((pair) => pair.map(uriEncode))
    .sort(([a], [b]) => (a! < b! ? -1 : 1));
  const valueOf = (name: string) =>
    Object.hasOwn(rawHeaders, name) ? rawHeaders[name]!.join(",").replace(/[ \t]+/g, " ") : "";
  const rest = [
    parameters.map((pair) => pair.join("=")).join("&"),
    signedHeaders.map((name) => `${name}:${valueOf(name)}\n`).join(""),
    signedHeaders.join(";"),
    headers["x-amz-content-sha256"] ?? "UNSIGNED-PAYLOAD",
  ].join("\n");
  const testPath = (path: string) => {
    const text = `${method}\n${path}\n${rest}`;
    return test(Buffer.from(text, "latin1")) || test(Buffer.from(text));
  };
  if (testPath(rawPath)) return true;
  return testPath(uriEncode(decodeURIComponent(rawPath)).replaceAll("%2F", "/"));
}

function uriEncode(text: string): string {
  return encodeURIComponent(text).replace(
    /[!'()*]/g,
    (character) => `%${character.charCodeAt(0).toString(16).toUpperCase()}`,
  );
}

function signingKey(secret: string, scope: string): Buffer {
  const name = `${scope}/${secret}`;
  let key = signingKeys.get(name);
  if (key === undefined) {
    key = Buffer.from(`AWS4${secret}`);
    for (const part of scope.split("/")) key = createHmac("sha256", key).update(part).digest();
    signingKeys.set(name, key);
  }
  return key;
}
