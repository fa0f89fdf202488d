/**
 * Tells clients on this machine where ranges of blocks are in the tier files, so that they can read
 * them directly. No lease is taken, so the data may move afterwards.
 */
import { allowsRead } from "../../blocks/access.ts";
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import { waitAtMost } from "../../lib/clock.ts";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";
import { WeirError } from "../../lib/errors.ts";
import { maxLocatedFiles } from "../../rpc/protocol/bulk-reads.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import type { BlockToken, BlockTokens } from "../../security/block-tokens.ts";
import { maySeeTiers } from "../auth/control-access.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { BlockLoader } from "../ufs-load/block-loader.ts";
import type { BlockRead } from "../../blocks/types.ts";
import { rangesOf } from "../../blocks/read/wire-tokens.ts";

/**
 * Half of the client's timeout. On a full link, a load waits behind the rest of the read-ahead window. A
 * client that gave up on it would stream the range from its owner, and so over that link a second time.
 */
const loadWaitMs = 1500;

interface LocationOptions {
  readonly blockStore: BlockStore;
  readonly loader: BlockLoader;
  readonly tokens?: BlockTokens | undefined;
}

/**
 * Registers the RPC handlers. `shared` returns the tier directories that the client on a connection
 * has proved it can access; block files elsewhere are not reported.
 */
export function serveLocations(
  server: RpcServer,
  { blockStore, loader, tokens }: LocationOptions,
  shared: (connection: number) => ReadonlySet<TierDirectory> | undefined,
): void {
  const { blockSizeBytes } = blockStore;
  const isValid = (token: BlockToken) => {
    try {
      return tokens?.verify(token) !== undefined;
    } catch {
      return false;
    }
  };

  server.handle(workerApi.locatePages, async (request, call) => {
    const { connection, principal } = call;
    requireFew(request.ranges.length);
    const ranges = rangesOf(request);
    for (const range of ranges) requireValid(range, blockSizeBytes);
    const directories = shared(connection.id) ?? new Set();
    // Loaded pages are served to everybody, and the worker reads the UFS with its own rights.
    const verdicts = new Map<BlockToken, boolean>();
    const mayLoad = (read: BlockRead) => {
      if (read.ufs === undefined || directories.size === 0) return false;
      if (maySeeTiers(principal)) return true;
      const { token } = read;
      if (token === undefined || !verdicts.getOrInsertComputed(token, isValid)) return false;
      return allowsRead(token, read, blockSizeBytes);
    };
    const load = async (range: BlockRead) => {
      // While writers wait for space, the pages would be fetched and then not stored.
      if (blockStore.isFull || !mayLoad(range)) return;
      const [{ ufs, holders }, { signal }] = [range, call];
      await loader.cacheRange(range, ufs!, {
        reason: "read",
        holders,
        mayForward: true,
        signal,
      });
    };
    // A restarted worker may not have scanned a dirty block file yet.
    for (const { blockFile, ufs } of ranges)
      if (ufs === undefined) await blockStore.lookUp(blockFile);
    const hits = ranges.map((range) => placeOf(blockStore, range));
    // After an error the client reads through the worker, and gets the error that way.
    const missed = ranges.filter((_, i) => hits[i]?.blockFile.isSecondCopy !== false);
    if (missed.length > 0) {
      const loaded = Promise.allSettled(missed.map(load));
      const isLate = (await waitAtMost(loadWaitMs, loaded)) === undefined;
      if (isLate && missed.some((range) => loader.isArriving(range)))
        return { paths: [], places: [], isLoading: true };
      await loaded;
    }
    const paths = new Map<string, number>();
    const places = ranges.map((range, i) => {
      const found = missed.length > 0 ? placeOf(blockStore, range) : hits[i];
      if (found === undefined) return undefined;
      const { blockFile, index, ...location } = found;
      const { directory, path } = blockFile;
      // Reading a hung disk would block the client's I/O threads too.
      if (!directories.has(directory) || directory.hangs) return undefined;
      if (range.ufs !== undefined) blockStore.touch(blockFile, index, range.length);
      if (range.promote === true) blockStore.promoteSoon(blockFile);
      if (!paths.has(path)) paths.set(path, paths.size);
      return { file: paths.get(path)!, ...location };
    });
    return {
      paths: [...paths.keys()],
      places,
      ...(hits.includes(undefined) && { hasLoaded: true }),
    };
  });

  server.handle(workerApi.touchPages, async ({ pages }, { connection }) => {
    requireFew(pages.length);
    for (const page of pages) {
      const found = blockStore.stripes.find(page, page.offset, page.offset + 1);
      if (found === undefined || !shared(connection.id)?.has(found.blockFile.directory)) continue;
      // The client reports each location, which covers up to a stripe, once in a few seconds.
      blockStore.touch(found.blockFile, found.index, stripeBytes);
    }
    return {};
  });
}

/** Returns where the run of cached pages is that covers a range, as far as its stripe goes. */
function placeOf(blockStore: BlockStore, range: BlockRead) {
  const end = range.offset + range.length;
  const found = blockStore.stripes.find(range, range.offset, end);
  if (found === undefined || found.end < end) return undefined;
  const { blockFile, index } = found;
  const { blocks, blockSizeBytes } = blockFile;
  const start = range.offset - (range.offset % stripeBytes);
  if (blockFile.id.stripe === undefined) {
    if (blockFile.damaged.has(index)) return undefined;
    const block = blocks.get(index)!;
    const length = Math.min(stripeBytes, block.length - start);
    const crcs = [...block.crcs.subarray(start / unitBytes, (start + stripeBytes) / unitBytes)];
    const position = blockFile.offset + index * blockSizeBytes + start;
    return { blockFile, index, position, offset: start, length, crcs };
  }
  // A filling file also has the pages of other stripes.
  const firstOfStripe = index - Math.floor((range.offset - start) / pageBytes);
  const maxLength = Math.min(stripeBytes, blockStore.blockSizeBytes - start);
  const endOfStripe = firstOfStripe + maxLength / pageBytes;
  let first = index;
  while (first > firstOfStripe && blocks.has(first - 1)) first--;
  const crcs: number[] = [];
  let length = 0;
  for (let page = first; page < endOfStripe && blocks.has(page); page++) {
    crcs.push(...blocks.get(page)!.crcs);
    length += blocks.get(page)!.length;
  }
  const offset = start + (first - firstOfStripe) * pageBytes;
  return { blockFile, index, position: first * pageBytes, offset, length, crcs };
}

function requireFew(count: number): void {
  if (count <= maxLocatedFiles) return;
  const reason = `expected at most ${maxLocatedFiles}`;
  throw new WeirError("InvalidArgument", `Cannot look up ${count} block files: ${reason}`);
}

function requireValid(range: BlockRead, blockSizeBytes: number): void {
  const { blockIndex, blockLength, offset, length, ufs } = range;
  const isInBlock = length > 0 && offset + length <= blockLength && blockLength <= blockSizeBytes;
  const isInPlace = ufs === undefined || ufs.blockOffset === blockIndex * blockSizeBytes;
  if (isInBlock && isInPlace && (offset % stripeBytes) + length <= stripeBytes) return;
  throw new WeirError(
    "InvalidArgument",
    `Cannot locate ${length} bytes at ${offset} of block ${blockIndex}: expected a range within one stripe of that block`,
  );
}
