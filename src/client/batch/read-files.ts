/**
 * Reads a stream of files and ranges in order. Paths are resolved ahead in groups, and their data is
 * fetched ahead in windows. An item that exceeds a window is streamed when its turn comes.
 *
 * Invariants
 * 1. Every item ends with exactly one chunk that has `isLast` or `error`.
 * 2. All delivered bytes of one `BatchFile` belong to one version.
 */
import pMap, { pMapIterable } from "p-map";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { FileHandle } from "../file-system.ts";
import { openSnapshot } from "../by-path/whole-files.ts";
import type { Paths } from "../paths.ts";
import { clamped, type FileRange, type Item, resolveAll, type Stream } from "./resolver.ts";
import { type Piece, piecesOf } from "../read/block-ranges.ts";

/** The next bytes of an item, which the caller may keep, or its failure, which voids earlier ones. */
export type Chunk = { readonly path: string } & (
  | { readonly bytes: Uint8Array; readonly isLast: boolean; readonly error?: undefined }
  | { readonly error: WeirError }
);

export const defaultAheadBytes = 64 * 1024 * 1024;
const windowsAtOnce = 3;
/** Larger ranges gain nothing from sharing a request. */
const maxPieceBytes = 1024 * 1024;
const chunkBytes = 1024 * 1024;
/** Ordinary reads per window. */
const readsAtOnce = 16;

/** An item, with its range if it is fetched ahead, and then with the outcome of that. */
interface Slot {
  readonly item: Item;
  readonly range: ReturnType<typeof clamped> | undefined;
  bytes?: Uint8Array | undefined;
  error?: WeirError;
}

/** Implements `WeirClient.readFiles`. */
export async function* readFiles(
  paths: Paths,
  ranges: Stream<FileRange>,
  aheadBytes = defaultAheadBytes,
): AsyncGenerator<Chunk> {
  const windows = windowsOf(resolveAll(paths, ranges), aheadBytes / (windowsAtOnce + 1));
  const fetch = (window: Slot[]) => fetchWindow(paths, window);
  for await (const window of pMapIterable(windows, fetch, { concurrency: windowsAtOnce })) {
    for (const { item, bytes, error = item.file.error } of window) {
      const { path, file } = item;
      const status = file.layout?.status;
      if (error !== undefined) yield { path, error };
      else if (bytes !== undefined && isSame((file.delivered ??= status!), status)) {
        paths.inodes.wasRead(status!);
        yield { path, bytes, isLast: true };
      } else yield* streamItem(paths, item);
    }
  }
}

/** Reads an item with the ordinary reader, which retries, and waits for outages and recovery. */
export async function* streamItem(paths: Paths, item: Item): AsyncGenerator<Chunk> {
  const { path, file } = item;
  for (const retry = new Retry(policies.costlyRace); ;) {
    let handle: FileHandle | undefined;
    try {
      const status = file.delivered ?? (retry.failures === 0 ? file.layout?.status : undefined);
      handle = await (status ? openVersion(paths, item, status) : openSnapshot(paths, path, {}));
      const { offset, length } = clamped(item, handle.size);
      handle.expect?.({ offset, length });
      for (let done = 0; done === 0 || done < length; done += chunkBytes) {
        const bytes = await handle.read(offset + done, Math.min(chunkBytes, length - done));
        file.delivered = handle.status;
        yield { path, bytes, isLast: done + chunkBytes >= length };
      }
      return;
    } catch (thrown) {
      // Start again if the file was replaced before its first byte was delivered.
      if (mayBeReplaced(thrown) && file.delivered === undefined && (await retry.again())) continue;
      yield { path, error: toWeirError(thrown, `Cannot read ${quoted(path)}`) };
      return;
    } finally {
      await handle?.close().catch(() => undefined);
    }
  }
}

async function* windowsOf(groups: AsyncIterable<Item[]>, maxBytes: number): AsyncGenerator<Slot[]> {
  for await (const group of groups) {
    let window: Slot[] = [];
    let bytes = 0;
    for (const item of group) {
      const asked = item.file.layout && clamped(item, item.file.layout.status.size);
      const range = asked && asked.length <= maxBytes ? asked : undefined;
      if (range !== undefined && (bytes += range.length) > maxBytes) {
        yield window;
        [window, bytes] = [[], range.length];
      }
      window.push({ item, range });
    }
    yield window;
  }
}

async function fetchWindow(paths: Paths, window: Slot[]): Promise<Slot[]> {
  const pieces = new Map<Slot, Piece>();
  for (const slot of window) {
    const [range, layout] = [slot.range, slot.item.file.layout!];
    if (range === undefined || range.length > maxPieceBytes || layout.promote === true) continue;
    const [piece] = piecesOf(layout, range);
    if (piece?.range.length === range.length) pieces.set(slot, piece);
  }
  await paths.inodes.transfers.read([...pieces.values()]);
  for (const [slot, { content }] of pieces) {
    slot.bytes = content;
    const { status } = slot.item.file.layout!;
    paths.inodes.traffic.byFile.add("readBytes", paths.owner.uid, status, content?.length ?? 0);
  }
  const left = window.filter(({ range, bytes }) => range !== undefined && bytes === undefined);
  await pMap(left, (slot) => fetchAlone(paths, slot), { concurrency: readsAtOnce });
  return window;
}

async function fetchAlone(paths: Paths, slot: Slot): Promise<void> {
  const [item, range] = [slot.item, slot.range!];
  try {
    const handle = await openVersion(paths, item, item.file.layout!.status);
    handle.expect?.(range);
    slot.bytes = await handle.read(range.offset, range.length).finally(() => handle.close());
  } catch (thrown) {
    // Whether a newer version will do is known only when the item's turn comes.
    if (!mayBeReplaced(thrown))
      slot.error = toWeirError(thrown, `Cannot read ${quoted(item.path)}`);
  }
}

async function openVersion({ inodes }: Paths, { path, file }: Item, status: FileStatus) {
  const layout = isSame(status, file.layout?.status) ? file.layout : undefined;
  const resolved = { status, layout, appliedIndex: file.appliedIndex };
  const options = { read: true, write: false, snapshot: true, resolved };
  const handle = await inodes.open(status.inode, options);
  if (isSame(status, handle.status)) return handle;
  await handle.close();
  throw new WeirError("Stale", `Cannot read ${quoted(path)}: it changed after an earlier range`);
}

function isSame(a: FileStatus, b: FileStatus | undefined): boolean {
  return a.inode === b?.inode && a.version === b.version;
}

function mayBeReplaced(error: unknown): boolean {
  return hasCode(error, "Stale", "NotFound", "Lost");
}
