/**
 * RPC handlers that prepare large files for FUSE passthrough when this host reads them again.
 *
 * Invariants
 * 1. One file is prepared at a time, and at most `maxQueued` wait.
 * 2. Each attempt is paid for by reads of at least half of the file.
 */
import { stripeBytes } from "../../blocks/pages.ts";
import { blockFileName } from "../../blocks/types.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { lru } from "../../lib/collections/lru.ts";
import { WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { useHugePages } from "../../lib/os/huge-pages.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { isJoinableSize } from "../../rpc/protocol/bulk-reads.ts";
import { type WholeStripe, workerApi } from "../../rpc/protocol/worker-api.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import type { BlockLeases } from "../short-circuit/leases.ts";
import type { BlockFile } from "../storage/block-file.ts";
import type { BlockStore } from "../storage/block-store.ts";
import { storedBytesOf } from "../storage/stripes.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { BlockLoader } from "../ufs-load/block-loader.ts";
import { joinStripes, type NearStripe } from "./join.ts";

/** Bytes read per byte of the file. A file that is read only once is not worth a copy. */
const readsBefore = { join: 1.5, verify: 0.5 };
/** Each preparation that no open has used doubles the reads before the next, up to this factor. */
const maxBackoff = 32;
const slowness = { MEM: 0, SSD: 1, HDD: 2 };
const maxQueued = 16;
const maxCountedFiles = 65_536;
/** Bounds the work for a request if blocks are small. */
const maxStripes = 65_536;
/** The kernel keeps a passthrough file until it is closed. Writers need the rest of the last tier. */
const maxLeasedShare = 0.75;

interface Options {
  readonly blockStore: BlockStore;
  readonly loader: BlockLoader;
  readonly leases: BlockLeases;
  readonly logger: Logger;
}

type Report = Infer<typeof workerApi.reportReads.request>;

/** `shared` returns the tier directories that the client on a connection has proved it can access. */
export function servePassthrough(
  server: RpcServer,
  { blockStore, loader, leases, logger }: Options,
  shared: (connection: number) => ReadonlySet<TierDirectory> | undefined,
): void {
  const readBytes = lru<string, number>(maxCountedFiles);
  const backoffs = lru<string, number>(maxCountedFiles);
  const queued = new Set<string>();
  const hint = "Reads work, but without passthrough. Check this worker's disks and free space";
  const failures = new FailureLog("the join of stripes", { logger }, { hint });
  let last: Promise<unknown> = Promise.resolve();
  const isLocal = (connection: number) => (shared(connection)?.size ?? 0) > 0;
  const isReplaceable = (stripe: BlockFile) =>
    !stripe.isSecondCopy && !blockStore.space.isPinned(stripe);

  async function prepare({ blockFile: id, size, neighbors }: Report, signal: AbortSignal) {
    const near = new Map<number, NearStripe>();
    for (const { worker, stripes } of neighbors) {
      const read: NearStripe["read"] = (range) => loader.probe(worker, range, signal);
      for (const { offset, isReplaceable } of stripes) near.set(offset, { isReplaceable, read });
    }
    const copied = await joinStripes(blockStore, { id, size, reason: "reread", near, signal });
    const whole = blockStore.peek(id);
    if (whole === undefined) return undefined;
    await blockStore.verified.verify(whole, size, signal);
    if (whole.dropped || whole.soundLength !== size) return undefined;
    return { stripes: copied, isSecondCopy: whole.isSecondCopy, medium: whole.tier.medium };
  }

  /** Reads do not wait for this, because it copies the file once more. */
  async function speedUp({ blockFile: id, size }: Report, signal: AbortSignal): Promise<void> {
    const whole = blockStore.peek(id);
    if (whole === undefined || whole.directory.persistent) return;
    const { directory, path } = whole;
    const file = await directory.openFile(path, "r");
    const isWanted = () => !signal.aborted && !whole.dropped && whole.path === path;
    await useHugePages({ descriptor: file.fd, size }, isWanted).finally(() => file.close());
  }

  server.handle(workerApi.reportReads, async (report, { connection }) => {
    const { blockFile, size, neighbors } = report;
    const nothing = { joined: undefined };
    requireFew(neighbors.reduce((sum, { stripes }) => sum + 1 + stripes.length, 0));
    requireFew(Math.ceil(size / Math.min(stripeBytes, blockStore.blockSizeBytes)));
    if (!isLocal(connection.id) || !isJoinableSize(size) || size > blockStore.verified.maxBytes)
      return nothing;
    const name = blockFileName(blockFile);
    const total = (readBytes.get(name) ?? 0) + report.readBytes;
    const backoff = backoffs.get(name) ?? 1;
    const needed = backoff * readsBefore[blockStore.peek(blockFile) ? "verify" : "join"] * size;
    readBytes.set(name, total);
    if (total < needed || queued.has(name) || queued.size >= maxQueued) return nothing;
    queued.add(name);
    // The work goes on if the mount ends, because the next one may read the same file.
    const preparing = last
      .then(() => loader.inBackground((signal) => prepare(report, signal)))
      .catch((err: unknown) => {
        failures.failed(err, { blockFile }, name);
        return undefined;
      });
    last = preparing
      .then((joined) => joined && loader.inBackground((signal) => speedUp(report, signal)))
      .catch(() => undefined);
    const joined = await preparing;
    queued.delete(name);
    readBytes.set(name, joined ? 0 : needed - size / 2);
    if (joined) {
      failures.succeeded(name);
      backoffs.set(name, Math.min(maxBackoff, 2 * backoff));
    }
    return { joined };
  });

  server.handle(workerApi.listStripes, async ({ blockFile }, { connection }) => {
    const stripes: WholeStripe[] = [];
    if (!isLocal(connection.id)) return { stripes };
    await blockStore.stripes.forEachOf(blockFile, (stripe) => {
      const offset = stripe.id.stripe!;
      const rest = stripe.blockLength! - (offset % blockStore.blockSizeBytes);
      if (storedBytesOf(stripe) === Math.min(stripeBytes, rest) && stripes.length < maxStripes)
        stripes.push({ offset, isReplaceable: isReplaceable(stripe) });
    });
    return { stripes };
  });

  server.handle(workerApi.cedeStripes, async ({ blockFile, holder, joined }, { connection }) => {
    requireFew(joined.stripes.length);
    if (!isLocal(connection.id)) return {};
    const copied = new Set(joined.stripes);
    loader.noteHolder(blockFile, holder);
    await blockStore.stripes.forEachOf(blockFile, (stripe) => {
      const isSpare = stripe.isSecondCopy || (!joined.isSecondCopy && isReplaceable(stripe));
      const isFaster = slowness[stripe.tier.medium] < slowness[joined.medium];
      if (isSpare && !isFaster && copied.has(stripe.id.stripe!)) blockStore.dropClean(stripe);
    });
    return {};
  });

  server.handle(workerApi.checkPassthrough, async (request, { connection }) => {
    const blockFile = isLocal(connection.id) ? blockStore.peek(request.blockFile) : undefined;
    if (blockFile === undefined) return { verdict: "unverified", hasStripes: false } as const;
    const verified = await blockStore.verified.current(blockFile);
    const hasStripes = blockFile.tier.place > 0 && blockStore.stripes.bytesOf(blockFile.id) > 0;
    if (verified?.path !== request.path || verified.fileId !== request.fileId)
      return { verdict: "unverified", hasStripes } as const;
    backoffs.delete(blockFile.key);
    // The worker sees none of the reads that follow.
    blockStore.uses.reused(blockFile);
    const { tier } = blockFile;
    const isCrowded =
      tier === blockStore.tiers.at(-1) && leases.bytesIn(tier) > maxLeasedShare * tier.limitBytes;
    return { verdict: isCrowded ? "refused" : "verified", hasStripes } as const;
  });
}

function requireFew(count: number): void {
  if (count <= maxStripes) return;
  const reason = `expected at most ${maxStripes}`;
  throw new WeirError("InvalidArgument", `Cannot join ${count} stripes: ${reason}`);
}
