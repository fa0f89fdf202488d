/** Resolves a stream of paths in groups, each with one call to the leader. */
import pMap, { pMapIterable } from "p-map";
import type { BlockRange } from "../../blocks/types.ts";
import { lru } from "../../lib/collections/lru.ts";
import { hasCode, knownCode, toWeirError, undefinedOn, WeirError } from "../../lib/errors.ts";
import { quoted } from "../../lib/truncate-text.ts";
import {
  maxBatchItems,
  maxResolvedFiles,
  maxResolvedPathBytes,
} from "../../rpc/protocol/bulk-reads.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { Paths } from "../paths.ts";
import { readAs } from "../read/layouts.ts";
import { batchLayoutOf } from "../read/block-ranges.ts";

/** Bytes [start, end) of a file. As in `Array.slice`, a negative offset counts from the end. */
export interface FileRange {
  readonly path: string;
  /** Default: 0. */
  readonly start?: number | undefined;
  /** Default: the size of the file. */
  readonly end?: number | undefined;
}

export type Stream<T> = Iterable<T> | AsyncIterable<T>;

/** What is known of one path. Without `layout` and `error`, it needs an ordinary open. */
export interface BatchFile {
  layout?: FileLayout | undefined;
  appliedIndex?: number | undefined;
  error?: WeirError | undefined;
  /** The version of which the caller has received bytes. */
  delivered?: FileStatus;
}

export interface Item extends FileRange {
  readonly file: BatchFile;
}

const groupsAtOnce = 3;
/** Concurrent calls per group for the paths that its own call left undecided. */
const singlesAtOnce = 16;
/** A group waits this long for more input, because the producer may be waiting for a result. */
const lingerMs = 5;
/** A group ends once it has this many bytes of paths, and no path may be longer. */
const maxPathBytes = maxResolvedPathBytes / 2;

/**
 * Yields the items in order, in groups. Ranges of one path share a `BatchFile`, unless ranges of
 * `maxBatchItems` other paths lie between them, or it could not be opened.
 */
export function resolveAll(
  paths: Paths,
  ranges: Stream<FileRange>,
  keep?: BlockRange["keep"],
): AsyncIterable<Item[]> {
  const ranged = lru<string, BatchFile>(maxBatchItems);
  const resolveGroup = async (group: readonly FileRange[]) => {
    const unknown = new Map<string, Item>();
    const items = group.map((range): Item => {
      const { path, start, end } = range;
      const error = faultOf(range);
      if (error !== undefined) return { path, file: { error } };
      // A whole file that is asked for again, as in the next epoch, may have a newer version.
      const isRange = start !== undefined || end !== undefined;
      if (ranged.peek(path)?.error !== undefined) ranged.delete(path);
      const known = (isRange ? ranged.get(path) : undefined) ?? unknown.get(path)?.file;
      const item = { path, start, end, file: known ?? {} };
      if (known === undefined) unknown.set(path, item);
      if (isRange) ranged.set(path, item.file);
      return item;
    });
    const left = unknown.size > 0 ? await resolve(paths, [...unknown.values()], keep) : [];
    // In order, each of these would wait for a slow UFS only after the one before it had.
    if (keep === undefined)
      await pMap(left, (item) => resolveAlone(paths, item), { concurrency: singlesAtOnce });
    return items;
  };
  return pMapIterable(groupsOf(ranges), resolveGroup, { concurrency: groupsAtOnce });
}

/** Returns the offset and length of a range in a file of `size` bytes. */
export function clamped({ start = 0, end = Infinity }: FileRange, size: number) {
  const at = (index: number) => (index < 0 ? Math.max(0, size + index) : Math.min(size, index));
  return { offset: at(start), length: Math.max(0, at(end) - at(start)) };
}

/** Fills in the items' files with one call. Returns the items that met an outage or overload. */
async function resolve(paths: Paths, items: readonly Item[], keep: BlockRange["keep"]) {
  const asked = items.map((item) => ({
    path: item.path,
    willRead: clamped(item, (item.start ?? 0) < 0 ? 0 : Number.MAX_SAFE_INTEGER),
  }));
  const request = { paths: asked, keep };
  const response = await paths
    .read(masterApi.resolveFiles, request)
    .catch(undefinedOn("DeadlineExceeded"));
  // One slow UFS must not fail the other files. Ordinary opens each have a deadline of their own.
  if (response === undefined) return items;
  const left: Item[] = [];
  const { outcomes, layouts, token, appliedIndex } = response;
  const byInode = new Map(layouts.map((layout) => [layout.status.inode, layout]));
  for (const [index, outcome] of outcomes.entries()) {
    const { file } = items[index]!;
    if (outcome.kind === "failed") {
      const error = new WeirError(knownCode(outcome.code), outcome.message);
      // An ordinary open waits out the outage that may have caused this.
      if (hasCode(error, "Unavailable", "Busy", "DeadlineExceeded")) left.push(items[index]!);
      else file.error = error;
      continue;
    }
    const found = outcome.kind === "found" ? byInode.get(outcome.inode) : undefined;
    file.layout = found && batchLayoutOf(found, token, paths.config.client.readType);
    if (file.layout !== undefined) file.appliedIndex = appliedIndex;
  }
  return left;
}

async function resolveAlone(paths: Paths, { path, file }: Item): Promise<void> {
  try {
    const options = { follow: true, forReading: true, withLayout: true };
    const { layout, appliedIndex } = await paths.resolve(path, options);
    if (layout === undefined || layout.status.draft !== undefined) return;
    file.layout = readAs(layout, paths.config.client.readType);
    file.appliedIndex = appliedIndex;
  } catch (thrown) {
    file.error = toWeirError(thrown, `Cannot read ${quoted(path)}`);
  }
}

function faultOf({ path, start = 0, end = 0 }: FileRange): WeirError | undefined {
  const fault = (code: WeirError["code"], reason: string) =>
    new WeirError(code, `Cannot read ${quoted(path)}: expected ${reason}`);
  if (!path.startsWith("/")) return fault("InvalidArgument", "an absolute path");
  if (path.length > maxPathBytes) return fault("NameTooLong", `at most ${maxPathBytes} bytes`);
  if (Number.isInteger(start) && Number.isInteger(end)) return undefined;
  return fault("InvalidArgument", "integers as offsets");
}

/** Yields groups that fit in one call. If the input throws, its earlier items come first. */
async function* groupsOf(ranges: Stream<FileRange>): AsyncGenerator<FileRange[]> {
  const input = mapped(ranges, (range) => range);
  let next: Promise<IteratorResult<FileRange>> | undefined;
  try {
    while ((await (next ??= input.next())).done !== true) {
      const group: FileRange[] = [];
      const names = new Set<string>();
      const late = new Promise<undefined>((resolve) => setTimeout(resolve, lingerMs, undefined));
      let bytes = 0;
      while (
        names.size < maxResolvedFiles &&
        bytes < maxPathBytes &&
        group.length < maxBatchItems
      ) {
        const result = await Promise.race([(next ??= input.next()), late]).catch(() => undefined);
        if (result === undefined || result.done === true) break;
        next = undefined;
        group.push(result.value);
        names.add(result.value.path);
        bytes += result.value.path.length;
      }
      yield group;
    }
  } finally {
    // Do not wait: the producer may be blocked.
    input.return(undefined).catch(() => undefined);
  }
}

export async function* mapped<T, U>(items: Stream<T>, convert: (item: T) => U): AsyncGenerator<U> {
  for await (const item of items) yield convert(item);
}
