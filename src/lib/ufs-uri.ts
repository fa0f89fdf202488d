/**
 * Parses UFS URIs such as `file:///dir`, `s3://bucket/prefix` and `https://host/path`. Pure. The
 * state machine depends on the result, so this avoids `URL`, whose rules vary between Node releases.
 */
import { WeirError } from "./errors.ts";
import { type HubAddress, parseHubAddress } from "./hub-address.ts";
import { redactUri } from "./redact-uri.ts";

export type UfsAddress =
  | { readonly scheme: "file" /** Bytes of an absolute path. */; readonly directory: Buffer }
  | {
      readonly scheme: keyof typeof remoteSchemes;
      /** The bucket, the container, or the host and port. */
      readonly authority: string;
      /** The path without leading or trailing slashes; "" is the root. */
      readonly prefix: string;
    }
  | HubAddress;

export type UfsScheme = UfsAddress["scheme"];

const maxLength = 4096;
/** The format that added `hf://`. An earlier one refuses it, and does not mention it in a refusal. */
const hubFormat = 18;

function supportedFormsIn(version: number): string {
  const hub = version >= hubFormat ? "hf://OWNER/NAME, " : "";
  return `file:///DIRECTORY, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX, ${hub}http(s)://HOST/PATH or (s)webhdfs://HOST:PORT/PATH`;
}

const http = {
  pattern: /./,
  noun: "host, expected http(s)://HOST/PATH",
  credentials: "user and password",
};
const webhdfs = {
  pattern: /.:\d+$/,
  noun: "namenode address, expected HOST:PORT with its HTTP port (9870, or 9871 for TLS)",
  credentials: "user or delegation",
};
/** For each scheme: its valid authorities, what they are called, and its options for credentials. */
const remoteSchemes = {
  s3: {
    pattern: /^[a-zA-Z0-9][a-zA-Z0-9._-]{0,254}$/,
    noun: "bucket name",
    credentials: "accessKey and secretKey",
  },
  gs: {
    pattern: /^[a-z0-9][a-z0-9._-]{1,220}[a-z0-9]$/,
    noun: "bucket name",
    credentials: "serviceAccountKey or anonymous",
  },
  az: {
    pattern: /^[$a-z0-9][a-z0-9-]{2,62}$/,
    noun: "container name",
    credentials: "account, and accountKey or sasToken",
  },
  http,
  https: http,
  webhdfs,
  swebhdfs: webhdfs,
};

/** Parses a UFS URI. @throws WeirError `InvalidArgument` with the reason of `tryParseUfsUri` */
export function parseUfsUri(uri: string): UfsAddress {
  const address = tryParseUfsUri(uri);
  if (typeof address !== "string") return address;
  throw new WeirError("InvalidArgument", `Cannot use "${redactUri(uri)}": ${address}`);
}

/**
 * Returns the parsed URI, or the reason why it is invalid, which never quotes credentials.
 * @param version The cluster version whose schemes are accepted. Default: the newest.
 */
export function tryParseUfsUri(uri: string, version = Infinity): UfsAddress | string {
  const supportedForms = supportedFormsIn(version);
  if (uri.length > maxLength)
    return `it has ${uri.length} characters, expected at most ${maxLength}`;
  const [, name, authority = "", path = ""] =
    /^([a-z][a-z0-9+.-]*):\/\/([^/]*)(.*)$/s.exec(uri) ?? [];
  if (name === undefined) return `it is not a UFS URI, expected ${supportedForms}`;
  if (uri.includes("\0")) return "it has a NUL byte";
  const hasCredentials = redactUri(uri) !== uri;
  if (name === "file") {
    if (authority === "") return parseDirectory(path);
    const host = hasCredentials ? "a host" : `the host "${authority}"`;
    return `the path is relative or names ${host}, expected file:///DIRECTORY`;
  }
  if (name === "hf" && version >= hubFormat) {
    if (hasCredentials) return "it contains credentials; pass them as the option token";
    return parseHubAddress(authority + path);
  }
  if (!Object.hasOwn(remoteSchemes, name)) {
    return `the scheme "${name}" is not supported, expected ${supportedForms}`;
  }
  const scheme = name as keyof typeof remoteSchemes;
  const { pattern, noun, credentials } = remoteSchemes[scheme];
  const isHttp = remoteSchemes[scheme] === http;
  if (isHttp && /[?#]/.test(uri)) return "it has a query, expected http(s)://HOST/PATH";
  if (hasCredentials) return `it contains credentials; pass them as the options ${credentials}`;
  if (!pattern.test(authority)) return `"${authority}" is not a valid ${noun}`;
  const prefix = path.replace(/^\/+|\/+$/g, "");
  if (!isHttp && /(^|\/)\.\.?(\/|$)/.test(prefix)) return 'its prefix has a component "." or ".."';
  if (!isHttp && prefix.includes("//")) return "its prefix has an empty component";
  return { scheme, authority, prefix };
}

/** Returns whether `uri` is certain to be at or below `parent`, however a server reads it. */
export function isUriWithin(uri: string, parent: string): boolean {
  const address = tryParseUfsUri(uri);
  // A repository contains all its revisions.
  if (typeof address !== "string" && address.scheme === "hf") {
    const [repository] = uri.split("@", 1);
    return [uri, repository].some((each) => `${each}/`.startsWith(parent.replace(/\/?$/, "/")));
  }
  // Servers resolve `..`, also if it is percent-encoded, or has white space or a parameter.
  const mayEscape = /\/(\.|%2e){2}([/?#; ]|$)|%2f|%5c|[\\\p{Cc}]/iu.test(uri);
  const asDirectory = (text: string) => (text.endsWith("/") ? text : `${text}/`);
  return !mayEscape && asDirectory(uri).startsWith(asDirectory(parent));
}

/** Decodes percent escapes to bytes, so that a URI can name any directory. */
function parseDirectory(path: string): UfsAddress | string {
  if (path === "") return "it names no directory, expected file:///DIRECTORY";
  if (/%(?![0-9a-f]{2})/i.test(path)) {
    return 'it has an invalid percent escape; write a literal "%" as %25';
  }
  const pieces = path.split(/%([0-9a-f]{2})/i);
  const directory = Buffer.concat(
    pieces.map((piece, index) => Buffer.from(piece, index % 2 === 1 ? "hex" : "utf8")),
  );
  return directory.includes(0) ? "it has a NUL byte" : { scheme: "file", directory };
}
