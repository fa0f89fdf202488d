/**
 * Fetches a file's layout, which may have millions of extents, in pages with read-ahead.
 *
 * Invariants
 * 1. All pages belong to the same file version.
 * 2. At most `maxAhead` pages are in memory besides the current one.
 */
import { Readable } from "node:stream";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { type FileLayout, layoutPageExtents } from "../../rpc/protocol/types/layouts.ts";

const layoutDeadlineMs = 30_000;

/**
 * Number of layout pages to prefetch (about 60,000 extents). Fetching early makes it less likely
 * that the file changes before its last page arrives.
 */
const maxAhead = 16;

/** Asks the masters for the layout of bytes [offset, offset + length), of `max` extents at most. */
export type AskForLayout = (
  range: Readonly<{
    inode: InodeId;
    offset: number;
    length: number;
    max: number;
    version?: number;
  }>,
  signal: AbortSignal,
) => Promise<FileLayout>;

/**
 * Yields `first` and all following pages.
 * @throws WeirError `Stale` if the file's version has changed
 */
export async function* layoutPages(
  first: FileLayout,
  ask: AskForLayout,
  signal: AbortSignal,
): AsyncGenerator<FileLayout, void> {
  if (first.end === undefined) {
    yield first;
    return;
  }
  const ending = new AbortController();
  const going = AbortSignal.any([signal, ending.signal]);
  async function* pages() {
    yield first;
    for (let { end: offset } = first; offset !== undefined;) {
      const page = await laterPage(
        first,
        { offset, length: first.status.size - offset },
        ask,
        going,
      );
      offset = page.end;
      yield page;
    }
  }
  try {
    yield* Readable.from(pages(), { highWaterMark: maxAhead });
  } finally {
    ending.abort(new WeirError("Cancelled", "The rest of the layout is no longer needed"));
  }
}

/**
 * Returns a page of the same version as `first`, which begins with `range` and may end within it.
 * @throws WeirError `Stale` if the file's version has changed
 */
export async function laterPage(
  first: FileLayout,
  range: { readonly offset: number; readonly length: number },
  ask: AskForLayout,
  signal: AbortSignal,
): Promise<FileLayout> {
  const { inode, version } = first.status;
  const page = await ask({ inode, ...range, max: layoutPageExtents, version }, signal);
  if (page.status.version !== version) {
    const reason = `its version changed from ${version} to ${page.status.version}`;
    throw new WeirError("Stale", `Cannot finish reading inode ${inode}: ${reason}`);
  }
  // Use the first page's UFS location for every page. If the file has been deleted in the
  // meantime, later pages may no longer have that location.
  return { ...page, ufs: first.ufs };
}

/** Returns the total size of a file's holes. */
export async function holeBytesOf(
  first: FileLayout,
  ask: AskForLayout,
  signal: AbortSignal,
): Promise<number> {
  let bytes = 0;
  for await (const { segments } of layoutPages(first, ask, signal)) {
    for (const { block, length } of segments) if (block === undefined) bytes += length;
  }
  return bytes;
}

export function askingMasters(masters: Pick<MasterConnection, "call">): AskForLayout {
  return async (range, signal) => {
    const options = { deadlineMs: layoutDeadlineMs, idempotent: true, signal };
    const request = {
      ...range,
      opened: true,
      isForWorker: true,
      verified: true,
      consistency: "linearizable",
    } as const;
    return (await masters.call(masterApi.layout, request, options)).layout;
  };
}
