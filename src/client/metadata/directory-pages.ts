import { pagesOf } from "../../lib/collections/pages.ts";

/** Yields a directory's pages. `fetchAfter` calls `masterApi.list`. */
export function directoryPages<
  Page extends { readonly entries: readonly { readonly name: string }[]; readonly more: boolean },
>(fetchAfter: (name?: string) => Promise<Page>): AsyncGenerator<Page, void> {
  return pagesOf(fetchAfter, ({ entries, more }) => (more ? entries.at(-1)?.name : undefined));
}
