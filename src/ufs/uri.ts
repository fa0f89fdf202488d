/** Parses UFS URIs such as `file:///dir`, `s3://bucket/prefix` and `https://host/path`. */
import { WeirError } from "../lib/errors.ts";
import { redactUri } from "../lib/redact-uri.ts";

export type UfsAddress =
  | { readonly scheme: "file" /** Bytes of an absolute path. */; readonly directory: Buffer }
  | {
      readonly scheme: "s3";
      readonly bucket: string;
      /** Key prefix without leading or trailing slashes; "" is the whole bucket. */
      readonly prefix: string;
    }
  | { readonly scheme: "az"; readonly container: string; readonly prefix: string }
  | { readonly scheme: "http" | "https" /** Ends with "/". */; readonly url: URL }
  | {
      readonly scheme: "webhdfs" | "swebhdfs";
      /** Origin of the REST API: `http://HOST:PORT`. */
      readonly origin: string;
      /** Absolute path without a trailing slash; "" for the root. */
      readonly path: string;
    };

const supportedForms =
  "file:///DIRECTORY, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX, http(s)://HOST/PATH or (s)webhdfs://HOST:PORT/PATH";

/**
 * Parses a UFS URI.
 * @throws WeirError `InvalidArgument` for an unknown scheme, a relative path, embedded credentials
 *   or an invalid bucket name
 */
export function parseUfsUri(uri: string): UfsAddress {
  const refuse = (reason: string) =>
    new WeirError("InvalidArgument", `Cannot use "${redactUri(uri)}": ${reason}`);
  const parts = /^([a-z][a-z0-9+.-]*):\/\/([^/]*)(.*)$/s.exec(uri);
  if (parts === null) {
    throw refuse(`it is not a UFS URI, expected ${supportedForms}`);
  }
  const [, scheme, authority, path] = parts as unknown as [string, string, string, string];
  if (uri.includes("\0")) throw refuse("it has a NUL byte");
  switch (scheme) {
    case "file":
      if (authority !== "") {
        throw refuse(
          `the path is relative or names the host "${authority}", expected file:///DIRECTORY`,
        );
      }
      if (path === "") throw refuse("it names no directory, expected file:///DIRECTORY");
      return { scheme, directory: unescape(path, refuse) };
    case "s3":
      if (authority.includes("@")) {
        throw refuse("it contains credentials; pass them as the options accessKey and secretKey");
      }
      if (!/^[a-zA-Z0-9][a-zA-Z0-9._-]{1,254}$/.test(authority)) {
        throw refuse(`"${authority}" is not a valid bucket name`);
      }
      return { scheme, bucket: authority, prefix: prefixOf(path, refuse) };
    case "az":
      if (redactUri(uri) !== uri) {
        throw refuse("it contains credentials; pass them as the option accountKey or sasToken");
      }
      if (!/^[$a-z0-9][a-z0-9-]{2,62}$/.test(authority)) {
        throw refuse(`"${authority}" is not a valid container name`);
      }
      return { scheme, container: authority, prefix: prefixOf(path, refuse) };
    case "http":
    case "https":
      if (authority.includes("@")) {
        throw refuse("it contains credentials; pass them as the options user and password");
      }
      if (/[?#]/.test(path)) throw refuse("it has a query, expected http(s)://HOST/PATH");
      if (authority === "" || !URL.canParse(uri)) {
        throw refuse("it names no host, expected http(s)://HOST/PATH");
      }
      return { scheme, url: new URL(uri.replace(/\/*$/, "/")) };
    case "webhdfs":
    case "swebhdfs": {
      if (authority.includes("@")) {
        throw refuse("it contains credentials; pass them as the options user or delegation");
      }
      const origin = `${scheme === "webhdfs" ? "http" : "https"}://${authority}`;
      if (!/:\d+$/.test(authority) || !URL.canParse(origin)) {
        throw refuse(
          `"${authority}" is not a namenode address, expected ${scheme}://HOST:PORT/PATH with its HTTP port (9870, or 9871 for TLS)`,
        );
      }
      const prefix = prefixOf(path, refuse);
      return { scheme, origin, path: prefix === "" ? "" : `/${prefix}` };
    }
    default:
      throw refuse(`the scheme "${scheme}" is not supported, expected ${supportedForms}`);
  }
}

function prefixOf(path: string, refuse: (reason: string) => WeirError): string {
  const prefix = path.replace(/^\/+|\/+$/g, "");
  if (prefix.split("/").some((name) => name === "." || name === "..")) {
    throw refuse('its prefix has a component "." or ".."');
  }
  if (prefix.includes("//")) throw refuse("its prefix has an empty component");
  return prefix;
}

/** Decodes percent escapes to bytes, so that a URI can name any directory. */
function unescape(path: string, refuse: (reason: string) => WeirError): Buffer {
  const pieces = path.split(/%([0-9a-fA-F]{2})/);
  const bytes = pieces.map((piece, index) => {
    if (index % 2 === 1) return Buffer.from(piece, "hex");
    if (piece.includes("%"))
      throw refuse('it has an invalid percent escape; write a literal "%" as %25');
    return Buffer.from(piece, "utf8");
  });
  const whole = Buffer.concat(bytes);
  if (whole.includes(0)) throw refuse("it has a NUL byte");
  return whole;
}
