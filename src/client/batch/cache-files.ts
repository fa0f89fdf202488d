/** Has the workers cache a stream of files, without sending their bytes to this client. */
import { randomUUID } from "node:crypto";
import pMap, { pMapIterable } from "p-map";
import type { BlockRange } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import { quoted } from "../../lib/truncate-text.ts";
import type { Paths } from "../paths.ts";
import { streamItem } from "./read-files.ts";
import { type BatchFile, type Item, mapped, resolveAll, type Stream } from "./resolver.ts";
import { type Piece, piecesToKeep } from "../read/block-ranges.ts";

export type Keep = NonNullable<BlockRange["keep"]>;

/** The outcome for one path. `size` is the file's, in bytes, or 0 if that is unknown. */
export interface CachedFile {
  readonly path: string;
  readonly size: number;
  readonly error: WeirError | undefined;
}

const readsAtOnce = 8;
/** Limits what one list has queued at the workers, where its user's reads wait too. */
const windowBytes = 64 * 1024 * 1024;
const windowsAtOnce = 3;

/** Pieces to cache, and the items whose pieces are all in this window or in earlier ones. */
interface Window {
  readonly pieces: Map<Piece, BatchFile>;
  readonly ended: Item[];
}

/** Implements `WeirClient.cacheFiles`. */
export async function* cacheFiles(
  paths: Paths,
  names: Stream<string>,
  keep: Keep,
): AsyncGenerator<CachedFile> {
  const ranges = mapped(names, (path) => ({ path }));
  const windows = windowsOf(resolveAll(paths, ranges, keep), keep);
  const [failed, declined] = [new WeakSet<BatchFile>(), new WeakSet<BatchFile>()];
  const loadId = keep === "load" ? randomUUID() : undefined;
  const send = async ({ pieces, ended }: Window) => {
    const { transfers } = paths.inodes;
    await Promise.all(pieces.keys().map((piece) => transfers.keep(piece, { keep, loadId })));
    for (const [{ content, isDeclined }, file] of pieces)
      if (content === undefined) (isDeclined === true ? declined : failed).add(file);
    return ended;
  };
  const loadErrorOf = async (item: Item) => {
    if (declined.has(item.file)) {
      const reason =
        "its worker has no space for it beside pinned data, dirty data and the rest of the list";
      return new WeirError("NoSpace", `Cannot load ${quoted(item.path)}: ${reason}`);
    }
    if (item.file.layout !== undefined && !failed.has(item.file)) return undefined;
    // Reading the file caches it as well, and finds the cause of the failure.
    for await (const { error } of streamItem(paths, item)) if (error !== undefined) return error;
    return undefined;
  };
  const outcomeOf = async (item: Item): Promise<CachedFile> => {
    const { path, file } = item;
    const error = file.error ?? (keep === "load" ? await loadErrorOf(item) : undefined);
    return { path, size: (file.delivered ?? file.layout?.status)?.size ?? 0, error };
  };
  for await (const ended of pMapIterable(windows, send, { concurrency: windowsAtOnce }))
    yield* await pMap(ended, outcomeOf, { concurrency: readsAtOnce });
}

async function* windowsOf(groups: AsyncIterable<Item[]>, keep: Keep): AsyncGenerator<Window> {
  for await (const group of groups) {
    let window: Window = { pieces: new Map(), ended: [] };
    let bytes = 0;
    for (const item of group) {
      const { layout } = item.file;
      for (const piece of layout ? piecesToKeep(layout, keep) : []) {
        window.pieces.set(piece, item.file);
        if ((bytes += piece.range.length) < windowBytes) continue;
        yield window;
        [window, bytes] = [{ pieces: new Map(), ended: [] }, 0];
      }
      window.ended.push(item);
    }
    yield window;
  }
}
