/**
 * Joins the pages that a server sends into pages that callers can reason about. S3, GCS and Azure may
 * all send fewer entries than requested, or none, as S3 does while it skips delete markers. Such a
 * page proves neither that a key is missing, nor that another one follows.
 */
import { WeirError } from "../../lib/errors.ts";
import { notePage } from "../resilience/progress.ts";
import { compareKeys } from "./keys.ts";
import type { ListedPage } from "./responses.ts";

interface Wanted {
  readonly token?: string | undefined;
  readonly limit: number;
  /** The most entries that one request returns. */
  readonly pageLimit: number;
}

type Fetch = (token: string | undefined, limit: number) => Promise<ListedPage>;

/**
 * Continues a listing until it has `limit` entries, or as many as fit into a request, or ends.
 * @throws WeirError `ProtocolError` if the listing does not advance
 */
export async function fullPage(
  fetch: Fetch,
  { token, limit, pageLimit }: Wanted,
  operation: string,
): Promise<ListedPage> {
  // GCS spends one entry of a page on the key after which it starts.
  let missing = Math.min(limit, pageLimit - 1);
  const pages: ListedPage[] = [];
  const used = new Set<string | undefined>();
  for (;;) {
    used.add(token);
    const page = await fetch(token, limit);
    notePage();
    ({ token } = page);
    if (token !== undefined && used.has(token))
      throw new WeirError(
        "ProtocolError",
        `${operation}: the server repeats a page of its listing`,
      );
    const count = page.keys.length + page.prefixes.length;
    if (count > 0) pages.push(page);
    missing -= count;
    if (token === undefined || missing <= 0) return joined(pages, token);
    // A server may count the entries that it skips against the limit.
    limit = count === 0 ? pageLimit : missing + 1;
  }
}

function joined(pages: readonly ListedPage[], token: string | undefined): ListedPage {
  if (pages.length === 1) return { ...pages[0]!, token };
  return {
    keys: pages.flatMap(({ keys }) => keys),
    prefixes: [...new Set(pages.flatMap(({ prefixes }) => prefixes))],
    lastKey: pages.reduce((a, { lastKey: b }) => (compareKeys(a, b) < 0 ? b : a), ""),
    token,
  };
}
