/** Extracts the bucket, key, parameters and headers of an HTTP request. */
import { type IncomingMessage, validateHeaderName, validateHeaderValue } from "node:http";
import { fromText } from "../../../client/path-names.ts";
import type { Config } from "../../../lib/config/config.ts";
import { S3Error } from "../errors.ts";
import type { S3Request } from "../request.ts";

export interface ParsedRequest
  extends Pick<S3Request, "method" | "bucket" | "key" | "query" | "headers"> {
  /** The percent-encoded path, as it was sent. */
  readonly rawPath: string;
  /** The headers as they were sent, with each value of a repeated header. */
  readonly rawHeaders: IncomingMessage["headersDistinct"];
  /** The host name without the port, and without the bucket of a virtual host. */
  readonly domain: string;
  readonly isVirtualHost: boolean;
}

/** Returns the domains whose subdomains are buckets, longest first. */
export function domainsOf({ s3Domains, s3PublicUrl }: Config["gateway"]): string[] {
  const own = s3PublicUrl === undefined ? [] : [new URL(s3PublicUrl).hostname];
  return [...s3Domains, ...own]
    .map((domain) => domain.toLowerCase())
    .sort((a, b) => b.length - a.length);
}

/**
 * Avoids the `URL` class, which would resolve `..` and so change the key.
 * @throws S3Error `InvalidURI`; `InvalidArgument`
 */
export function parseRequest(
  raw: Pick<IncomingMessage, "method" | "url" | "headers" | "headersDistinct">,
  domains: readonly string[],
): ParsedRequest {
  const [rawPath, rawQuery] = splitAt(raw.url!, "?");
  const host = (raw.headers.host ?? "").replace(/:\d*$/, "").toLowerCase();
  const domain = domains.find((each) => host === each || host.endsWith(`.${each}`)) ?? host;
  const isVirtualHost = domain !== host;
  const path = decode(rawPath.slice(1));
  const [bucket, key] = isVirtualHost
    ? [host.slice(0, -domain.length - 1), path]
    : splitAt(path, "/");
  if (!rawPath.startsWith("/") || (bucket === "" && key !== "")) {
    throw new S3Error("InvalidURI", "Cannot parse the URL: expected /BUCKET/KEY");
  }
  const query = parseQuery(rawQuery);
  return {
    method: raw.method!,
    bucket,
    key,
    query,
    headers: effectiveHeaders(raw.headers, query),
    rawPath,
    rawHeaders: raw.headersDistinct,
    domain,
    isVirtualHost,
  };
}

/** Splits at the first separator. Without one, the second part is empty. */
export function splitAt(text: string, separator: string): [string, string] {
  const index = text.indexOf(separator);
  return index < 0 ? [text, ""] : [text.slice(0, index), text.slice(index + separator.length)];
}

/** Returns whether a query parameter is a header that a presigned URL carries. */
export function isHeaderParameter(name: string): boolean {
  return /^(x-amz-|content-(type|md5)$)/i.test(name);
}

function decode(text: string): string {
  try {
    if (/^[!-~]*$/.test(text)) return decodeURIComponent(text);
  } catch {
    // Invalid percent-encoding gets the same error as invalid characters, below.
  }
  throw new S3Error("InvalidURI", "Cannot parse the URL: expected percent-encoded UTF-8");
}

function parseQuery(text: string): Map<string, string> {
  const query = new Map<string, string>();
  for (const parameter of text.split("&")) {
    if (parameter === "") continue;
    const [name = "", value = ""] = splitAt(parameter.replaceAll("+", "%20"), "=").map(decode);
    if (query.has(name)) {
      throw new S3Error("InvalidArgument", `Cannot use the parameter "${name}" twice`);
    }
    query.set(name, value);
  }
  return query;
}

function effectiveHeaders(
  sent: IncomingMessage["headers"],
  query: S3Request["query"],
): S3Request["headers"] {
  const headers = { ...sent };
  for (const [name, text] of query) {
    // Ignore the CRC-32 of an empty body. By default, the AWS SDK for JavaScript puts it in every
    // presigned upload URL, whatever is uploaded later.
    const isPlaceholder = name === "x-amz-checksum-crc32" && text === "AAAAAA==";
    if (!isHeaderParameter(name) || isPlaceholder) continue;
    const value = fromText(text);
    try {
      validateHeaderName(name);
      validateHeaderValue(name, value);
    } catch {
      throw new S3Error("InvalidArgument", `Cannot use the parameter "${name}" as a header`);
    }
    headers[name.toLowerCase()] = value;
  }
  const encodings = headers["content-encoding"]
    ?.split(",")
    .filter((each) => each.trim() !== "aws-chunked");
  if (encodings?.length === 0) delete headers["content-encoding"];
  else if (encodings !== undefined) headers["content-encoding"] = encodings.join(",").trim();
  return headers as S3Request["headers"];
}
