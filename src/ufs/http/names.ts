/**
 * Parses a web server's directory listings: HTML pages titled `Index of` or `Directory listing for`
 * (Apache, nginx, Python), and index files with one path per line. All names are latin1, one
 * character per byte.
 */
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { joinPath, percentDecoded, percentEncoded } from "../paths.ts";

/** Maps each entry name to whether it is a directory. */
export type Names = ReadonlyMap<string, boolean>;

const maxNameBytes = 255;
const entities: Readonly<Record<string, string>> = {
  amp: "&",
  lt: "<",
  gt: ">",
  quot: '"',
  apos: "'",
};

/** Parses the page of directory `url` (ends with "/"). Returns undefined if it is not a listing. */
export function namesInPage(page: Buffer, url: URL): Names | undefined {
  const text = page.toString("latin1");
  if (!/<(?:title|h1)>\s*(?:Index of|Directory listing for|Directory:)/i.test(text))
    return undefined;
  const names = new Map<string, boolean>();
  for (const [, quoted, single] of text.matchAll(/<a\s[^>]*?href=(?:"([^"]*)"|'([^']*)')/gi)) {
    const href = unescaped(quoted ?? single ?? "");
    // Escape raw bytes, or the URL parser would encode them as UTF-8 characters.
    const escaped = href.replace(/[\x80-\xff]/g, (byte) => `%${byte.charCodeAt(0).toString(16)}`);
    if (!URL.canParse(escaped, url.href)) continue;
    const { origin, pathname, search } = new URL(escaped, url);
    if (origin !== url.origin || search !== "" || !pathname.startsWith(url.pathname)) continue;
    const rest = pathname.slice(url.pathname.length);
    const name = percentDecoded(rest.replace(/\/$/, ""));
    if (isName(name)) names.set(name, rest.endsWith("/"));
  }
  return names;
}

/** Parses an index file into entries by directory ("" is the root). "a/" denotes a directory. */
export function directoriesOf(index: Buffer): ReadonlyMap<string, Names> {
  const directories = new Map<string, Map<string, boolean>>([["", new Map()]]);
  for (const line of index.toString("latin1").split("\n")) {
    const path = line.replace(/\r$/, "").replace(/^(?:\.?\/)+/, "");
    const names = path.replace(/\/$/, "").split("/");
    if (!names.every(isName)) continue;
    let directory = "";
    for (const [position, name] of names.entries()) {
      const isDirectory = position < names.length - 1 || path.endsWith("/");
      const known = directories.get(directory)!;
      known.set(name, isDirectory || known.get(name) === true);
      directory = joinPath(directory, name);
      if (isDirectory && !directories.has(directory)) directories.set(directory, new Map());
    }
  }
  return directories;
}

function isName(name: string): boolean {
  return (
    name !== "" &&
    name !== "." &&
    name !== ".." &&
    name.length <= maxNameBytes &&
    !/[/\0]/.test(name) &&
    !name.startsWith(temporaryPrefix)
  );
}

function unescaped(html: string): string {
  return html.replace(
    /&(?:#x([0-9a-f]{1,6})|#([0-9]{1,7})|([a-z]+));/gi,
    (all, hex?: string, decimal?: string, name?: string) => {
      if (name !== undefined) return entities[name.toLowerCase()] ?? all;
      const code = hex === undefined ? Number(decimal) : Number.parseInt(hex, 16);
      return code <= 0x10ffff ? Buffer.from(String.fromCodePoint(code)).toString("latin1") : "";
    },
  );
}

/** Percent-encodes a name for use in a URL path. */
export function escapedName(name: string): string {
  return percentEncoded(name, /[^A-Za-z0-9._~-]/g);
}
