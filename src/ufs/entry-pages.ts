import { pagesOf } from "../lib/collections/pages.ts";
import type { UnderFileSystem } from "./types.ts";
import type { ListOptions, UfsPage } from "./entries.ts";

/** Yields the pages of a UFS directory, each with the options that it was listed with. */
export function entryPages(
  ufs: Pick<UnderFileSystem, "list">,
  path: string,
  options: ListOptions,
): AsyncGenerator<UfsPage & { readonly range: ListOptions }, void> {
  return pagesOf(
    async (range: ListOptions = options) => ({ ...(await ufs.list(path, range)), range }),
    ({ entries, last, after = entries.at(-1)?.name }) => (last ? undefined : { ...options, after }),
  );
}
