/**
 * Verifies presigned URLs with Signature Version 2, which boto3 still creates by default. Unlike
 * S3, this requires every parameter to be signed, so the holder of a URL cannot widen it.
 */
import { createHmac } from "node:crypto";
import { fromText } from "../../../client/path-names.ts";
import { isHeaderParameter, type ParsedRequest } from "../server/parse.ts";
import {
  checkExpiry,
  deniedError,
  isSameSignature,
  mismatchError,
  type Signature,
} from "./signature.ts";

export const signatureV2Parameters = ["AWSAccessKeyId", "Expires", "Signature"];

/** Returns undefined if the URL has no such signature. @throws S3Error `AccessDenied` */
export function parseSignatureV2(request: ParsedRequest, nowMs: number): Signature | undefined {
  const [accessKeyId, expires = "", sent = ""] = signatureV2Parameters.map((name) =>
    request.query.get(name),
  );
  if (accessKeyId === undefined) return undefined;
  if (!/^\d+$/.test(expires)) throw deniedError("expected Expires in seconds since 1970");
  checkExpiry(Number(expires) * 1000 - nowMs);
  return {
    accessKeyId,
    verify(secret) {
      const hmac = createHmac("sha1", secret).update(stringToSign(request, expires), "latin1");
      if (!isSameSignature(hmac.digest("base64"), sent)) throw mismatchError();
      return () => {
        throw deniedError("signed chunks need Signature Version 4");
      };
    },
  };
}

function stringToSign(request: ParsedRequest, expires: string): string {
  const { method, headers, query, bucket, rawPath, isVirtualHost } = request;
  const parameters = [...query.keys()]
    .filter((name) => !signatureV2Parameters.includes(name) && !isHeaderParameter(name))
    .sort()
    .map((name) => {
      const value = fromText(query.get(name)!);
      return encodeURIComponent(name) + (value === "" ? "" : `=${value}`);
    });
  const path = isVirtualHost ? `/${encodeURIComponent(bucket)}${rawPath}` : rawPath;
  return [
    method,
    headers["content-md5"] ?? "",
    headers["content-type"] ?? "",
    expires,
    ...Object.keys(headers)
      .filter((name) => name.startsWith("x-amz-"))
      .sort()
      .map((name) => `${name}:${String(headers[name])}`),
    parameters.length === 0 ? path : `${path}?${parameters.join("&")}`,
  ].join("\n");
}
