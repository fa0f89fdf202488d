/** Syntax checks and normalization of UFS URIs. Workers do the backend-specific validation. */

const maxLength = 4096;

const remoteSchemes = new Map<string, [authority: string, form: string, credentials: string]>([
  ["s3", ["bucket", "s3://BUCKET/PREFIX", "accessKey and secretKey"]],
  ["az", ["container", "az://CONTAINER/PREFIX", "account, and accountKey or sasToken"]],
  ["http", ["host", "http(s)://HOST/PATH", "user and password"]],
  ["https", ["host", "http(s)://HOST/PATH", "user and password"]],
  ["webhdfs", ["host", "webhdfs://HOST:PORT/PATH", "user or delegation"]],
  ["swebhdfs", ["host", "swebhdfs://HOST:PORT/PATH", "user or delegation"]],
]);

/** Returns an error message if the URI is invalid. */
export function validateUfsAddress(uri: string): string | undefined {
  const expected =
    "expected file:///DIRECTORY, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX, http(s)://HOST/PATH or (s)webhdfs://HOST:PORT/PATH";
  if (uri.length > maxLength) {
    return `the address has ${uri.length} characters, expected at most ${maxLength}`;
  }
  const parts = /^([a-z][a-z0-9+.-]*):\/\/([^/]*)(.*)$/s.exec(uri);
  if (parts === null) return `it is not a UFS address, ${expected}`;
  const [, scheme, authority, path] = parts as unknown as [string, string, string, string];
  if (uri.includes("\0")) return `the address has a NUL byte, ${expected}`;
  if (scheme === "file") {
    if (authority !== "") return "the path is relative or names a host, expected file:///DIRECTORY";
    return path === "" ? "it names no directory, expected file:///DIRECTORY" : undefined;
  }
  const remote = remoteSchemes.get(scheme);
  if (remote === undefined) return `the scheme "${scheme}" is not supported, ${expected}`;
  const [part, form, options] = remote;
  if (authority.includes("@"))
    return `the address contains credentials; use the options ${options}`;
  return authority === "" ? `it names no ${part}, expected ${form}` : undefined;
}

/** Returns an error message if the URI's scheme does not support writes. */
export function validateWriteLayer(uri: string): string | undefined {
  if (!/^https?:/.test(uri)) return undefined;
  return `"${uri}" can only be read; use --read-only or --read-only-layer NAME`;
}

/**
 * Normalizes a UFS location so that containment is a prefix test. Does not resolve symbolic links
 * or host aliases.
 */
export function normalizedUfsLocation(
  uri: string,
  options: Readonly<Record<string, string>>,
): string {
  const parts = /^([a-z][a-z0-9+.-]*):\/\/([^/]*)(.*)$/s.exec(uri);
  if (parts === null) return uri;
  const [, scheme, authority, path] = parts as unknown as [string, string, string, string];
  if (scheme === "file") return `file:/${normalizePath(unescaped(path))}`;
  const endpoint = (options["account"] ?? options["endpoint"] ?? "")
    .toLowerCase()
    .replace(/\/$/, "");
  return `${scheme}:${endpoint}|${authority}/${normalizePath(path)}`;
}

/** Resolves "." and "..", and ends every path component with "/". */
function normalizePath(path: string): string {
  const names: string[] = [];
  for (const name of path.split("/")) {
    if (name === "..") names.pop();
    else if (name !== "" && name !== ".") names.push(`${name}/`);
  }
  return names.join("");
}

/** Decodes percent escapes. Returns the path unchanged if they are malformed. */
function unescaped(path: string): string {
  try {
    return decodeURIComponent(path);
  } catch {
    return path;
  }
}
