/**
 * The layout of a whole file, which may have millions of extents, as it is read: a page after the other, asked for ahead.
 *
 * Invariants
 * 1. All pages are of one version of the file.
 * 2. No more than `maxAhead` pages are in memory beside the one that is being read.
 */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { type FileLayout, layoutPageExtents } from "../../rpc/protocol/namespace.ts";

/**
 * Some 60,000 extents. A file that is written all the time has another version soon: what is asked for at once is of this one.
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
 * `first`, and what follows where it ends before the file does.
 * @throws WeirError `Stale` when the file has another version by now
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
    // Awaited below; while a page is being read, nobody listens yet.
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
    ending.abort(new WeirError("Cancelled", "No more of the layout is wanted"));
  }
}

/** How many of the file's bytes are holes: no extent has them, and no object of its store shows there. */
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
    const now = `it has version ${String(page.status.version)} by now, wanted ${String(version)}`;
    throw new WeirError("Stale", `Cannot read inode ${String(inode)} to its end: ${now}`);
  }
  // Who asked for the file said where its object is, which may have no name any more.
  return { ...page, ufs };
}
