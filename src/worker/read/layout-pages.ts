/**
 * Fetches a file's layout, which may have millions of extents, in pages with read-ahead.
 *
 * Invariants
 * 1. All pages belong to the same file version.
 * 2. At most `maxAhead` pages are in memory besides the current one.
 */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { type FileLayout, layoutPageExtents } from "../../rpc/protocol/namespace.ts";

/**
 * Number of layout pages to prefetch (about 60,000 extents). Fetching early makes it less likely
 * that the file changes before its last page arrives.
 */
const maxAhead = 16;

/** Asks the masters for the layout of bytes [offset, offset + length), of `max` extents at most. */
export type AskForLayout = (
  wanted: {
    readonly inode: InodeId;
    readonly offset: number;
    readonly length: number;
    readonly max: number;
  },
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
  const ending = new AbortController();
  const going = AbortSignal.any([signal, ending.signal]);
  const pageAfter = async (before: FileLayout | undefined) => {
    if (before?.end === undefined) return undefined;
    return nextPage(first, before.end, (wanted) => ask(wanted, going));
  };
  let last: Promise<FileLayout | undefined> = Promise.resolve(first);
  const ahead: (typeof last)[] = [];
  const askAhead = () => {
    last = last.then(pageAfter);
    // Avoid an unhandled rejection until the promise is awaited below.
    last.catch(() => undefined);
    ahead.push(last);
  };
  try {
    if (first.end !== undefined) for (let pages = 0; pages < maxAhead; pages++) askAhead();
    yield first;
    for (let next = ahead.shift(); next !== undefined; next = ahead.shift()) {
      const page = await next;
      if (page === undefined) return;
      askAhead();
      yield page;
    }
  } finally {
    ending.abort(new WeirError("Cancelled", "The rest of the layout is no longer needed"));
  }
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

async function nextPage(
  { status, ufs }: FileLayout,
  offset: number,
  ask: (wanted: Parameters<AskForLayout>[0]) => Promise<FileLayout>,
): Promise<FileLayout> {
  const { inode, version, size } = status;
  const page = await ask({ inode, offset, length: size - offset, max: layoutPageExtents });
  if (page.status.version !== version) {
    const now = `it has version ${String(page.status.version)} by now, expected ${String(version)}`;
    throw new WeirError("Stale", `Cannot read inode ${String(inode)} to its end: ${now}`);
  }
  // Keep the first page's UFS object, because the file may have been unlinked since.
  return { ...page, ufs };
}
