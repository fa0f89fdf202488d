/** Builds parsed requests without a socket. */
import { parseRequest } from "../../../../src/gateway/s3/server/parse.ts";

/** @param line Such as `GET /bucket/key`. */
export function requestOf(line: string, headers: Record<string, string> = {}) {
  const [method, url] = line.split(" ");
  const headersDistinct = Object.fromEntries(
    Object.entries(headers).map(([name, value]) => [name, [value]]),
  );
  return parseRequest({ method, url, headers, headersDistinct }, ["s3.amazonaws.com"]);
}
