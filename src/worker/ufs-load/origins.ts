/**
 * Reads the bytes of a miss: from a hint, or from other workers as far as they have them, and then
 * from the UFS.
 *
 * Invariant: no byte is served or stored as part of a public copy before the object's rights allow that.
 */
import { buffer } from "node:stream/consumers";
import { type UfsSource } from "../../blocks/types.ts";
import { isPublic } from "../../data-sets/rights.ts";
import { isDataSetId, rootMountId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { plainCopyOf } from "../../security/public-copies.ts";
import type { BlockStore } from "../storage/block-store.ts";
import { HintedRanges } from "./hinted-ranges.ts";
import {
  type Block,
  isForwardable,
  lookUp,
  type Miss,
  type Others,
  type Range,
  type Receiver,
  stripeKey,
  uidOfMiss,
} from "./miss.ts";
import {
  NotPublic,
  ObjectRights,
  type PlainObject,
  requirePublic,
  type Seen,
} from "./object-rights.ts";
import type { Peers } from "./peers.ts";
import { type Source, UfsReads, type UfsReadsOptions } from "./ufs-reads.ts";

export interface OriginsOptions extends UfsReadsOptions {
  readonly blockStore: BlockStore;
  /** Without peers, this worker owns every stripe. */
  readonly peers?: Peers;
  readonly logger: Logger;
}

interface OriginRead extends Receiver {
  readonly source: Source;
  readonly others: Others | undefined;
  readonly signal: AbortSignal;
  /** Called when the other workers have supplied all that they can. */
  readonly onUfs?: () => void;
  readonly isHint?: boolean;
}

interface OthersOptions {
  readonly cache?: boolean;
  readonly isKept?: boolean;
  readonly forwardAs?: "forward" | "copy" | undefined;
}

export class Origins {
  readonly rights: ObjectRights;
  readonly hinted = new HintedRanges();
  readonly ufs: UfsReads;
  readonly #options: OriginsOptions;

  constructor(options: OriginsOptions) {
    this.#options = options;
    this.rights = new ObjectRights(options.mounts);
    this.ufs = new UfsReads(options, options.blockStore.blockSizeBytes);
  }

  owns({ blockFile, blockIndex, ufs }: Block, offset: number): boolean {
    return this.#options.peers?.owns({ blockFile, blockIndex, offset, ufs }) ?? true;
  }

  /** Returns whether a miss goes to the stripe's owner. */
  forwards(block: Block, offset: number, miss: Miss): boolean {
    return isForwardable(miss) && !this.owns(block, offset);
  }

  /**
   * `isKept` means that this worker stores the bytes, and `cache` that the stripe's owner may. Without
   * `forwardAs`, the other workers are only probed.
   */
  othersFor(
    block: Block,
    source: UfsSource,
    miss: Miss,
    { cache = true, isKept = false, forwardAs }: OthersOptions = {},
  ): Others | undefined {
    const { peers } = this.#options;
    if (miss.others !== undefined || peers === undefined) return miss.others;
    const { blockFile, blockIndex, blockLength } = block;
    const { mountId, path, fingerprint, blockOffset, wholeBytes } = source;
    const ufs = { mountId, path, fingerprint, blockOffset, wholeBytes };
    const uid = uidOfMiss(block);
    const forward = { ufs: uid === undefined ? ufs : { ...ufs, uid }, cache, purpose: forwardAs };
    const mayBeRedirected = forwardAs === "copy" || miss.mayForward === true;
    const known = { blockFile, blockIndex, blockLength, holders: miss.holders, ufs };
    return ({ offset, length }, signal, receiver) => {
      const isOwner = this.owns(block, offset);
      const isHandover = isOwner && isKept;
      const read = { ...known, offset, length, isHandover };
      const isForwarded = forwardAs !== undefined && !isOwner;
      return peers.read(
        isForwarded ? { forward, mayBeRedirected, ...read } : read,
        signal,
        receiver,
      );
    };
  }

  /** Reads a range within one stripe. */
  async *read(block: Block, range: Range, from: OriginRead): AsyncIterable<Uint8Array> {
    const { others, signal, into, ufsTime } = from;
    const { blockOffset } = from.source;
    const memory = into && ((at: number) => into(at - blockOffset));
    const source = { ...from.source, into: memory, uid: uidOfMiss(block) };
    const { inode } = block.blockFile;
    const key = stripeKey(this.#options.blockStore, block, range.offset);
    const hint = from.isHint === true ? undefined : this.hinted.take(key, range, ufsTime);
    const hinted = hint && (await hint);
    if (hinted) {
      yield hinted;
      return;
    }
    const isObject = isDataSetId(inode) && source.mountId !== rootMountId;
    const copy = isObject ? plainCopyOf({ ...block, fingerprint: source.fingerprint }) : undefined;
    const plain = copy && { mountId: source.mountId, path: source.path, ...copy };
    const converted = plain && (await this.#fromPlainCopy(block, range, plain, from));
    if (converted) {
      yield converted;
      return;
    }
    let got = 0;
    try {
      for await (const chunk of others?.(range, signal, { into, ufsTime }) ?? []) {
        got += chunk.length;
        yield chunk;
      }
    } catch (err) {
      signal.throwIfAborted();
      this.#options.logger.debug({ err, inode }, "replica read failed; the UFS supplies the rest");
    }
    from.onUfs?.();
    if (got === range.length) return;
    ufsTime?.start();
    const offset = source.blockOffset + range.offset + got;
    const isLast = isObject && block.blockLength < this.#options.blockStore.blockSizeBytes;
    const size = isLast ? source.blockOffset + block.blockLength : undefined;
    const rest = { offset, length: range.length - got, size };
    if (!isObject) {
      yield* this.ufs.read(inode, source, rest, signal);
      return;
    }
    let seen: Seen | undefined;
    const object = plain ?? { ...source, blockFile: block.blockFile };
    const [{ blockFile }, fingerprint] = [object, await this.rights.fingerprintOf(object)];
    const onAttributes = (attributes: Seen) => this.rights.note(blockFile, (seen = attributes));
    const chunks = this.ufs.read(inode, { ...source, fingerprint, onAttributes }, rest, signal);
    const refused: Uint8Array[] = [];
    for await (const chunk of chunks) {
      const isOpen = !plain || isPublic((seen ??= await this.rights.find(plain, signal)));
      if (isOpen && refused.length === 0) yield chunk;
      else refused.push(Buffer.from(chunk));
    }
    if (refused.length === 0) return;
    // If the reader has the right, it asks for the plain copy next, and needs no second download.
    const kept = { offset: range.offset + got, length: rest.length };
    await this.hinted.add(
      stripeKey(this.#options.blockStore, { ...block, blockFile }, range.offset),
      kept,
      {
        enqueue: (work) => work(),
        fetch: () => Promise.resolve(Buffer.concat(refused)),
      },
    );
    throw new NotPublic();
  }

  /**
   * Returns a range of a public copy, if it was cached while its data set was private.
   * @throws NotPublic, also for an object that is known to be private
   */
  async #fromPlainCopy(block: Block, range: Range, plain: PlainObject, from: OriginRead) {
    const { blockStore } = this.#options;
    const { signal, ufsTime } = from;
    requirePublic(this.rights.known(plain));
    const [own, end] = [{ ...block, blockFile: plain.blockFile }, range.offset + range.length];
    if (!blockStore.isScanned)
      await lookUp(this.#options.blockStore, own, range.offset).catch(() => undefined);
    const cached = blockStore.stripes.find(own, range.offset, end);
    if (cached?.end !== end) return undefined;
    ufsTime?.start();
    requirePublic(await this.rights.find(plain, signal).finally(() => ufsTime?.stop()));
    const { blockFile, index, offset } = cached;
    const read = async () =>
      buffer(blockStore.read(blockFile.id, index, { offset, length: range.length }));
    const bytes = await read().catch(() => undefined);
    if (bytes?.length !== range.length) return undefined;
    if (blockFile.bytes <= range.length) blockStore.dropClean(blockFile);
    return bytes;
  }
}
