/**
 * Yields the pages of a listing, including empty ones. A page is fetched only when the consumer
 * asks for it, so leaving the loop sends no further request. `nextOf` returns the cursor for the
 * next page, or undefined if there is none.
 */
export async function* pagesOf<Page, Cursor>(
  fetch: (cursor?: Cursor) => Promise<Page>,
  nextOf: (page: Page) => Cursor | undefined,
): AsyncGenerator<Page, void> {
  let cursor: Cursor | undefined;
  do {
    const page = await fetch(cursor);
    cursor = nextOf(page);
    yield page;
  } while (cursor !== undefined);
}

/** Like `pagesOf`, for a listing that ends with the first page of fewer than `limit` items. */
export function pagesUntilShort<Item>(
  limit: number,
  fetchAfter: (last?: Item) => Promise<readonly Item[]>,
): AsyncGenerator<readonly Item[], void> {
  return pagesOf(fetchAfter, (page) => (page.length < limit ? undefined : page.at(-1)));
}
