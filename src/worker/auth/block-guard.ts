/**
 * Enforces block tokens on the requests that a worker receives over NATS.
 *
 * A write token proves only that the client held the write lease when the token was issued. Since
 * then, the lease may have ended or more bytes may have been committed. A recent token is enough to
 * open a new block file. The worker asks the masters before anything else that could change
 * committed bytes: a late or repeated open, discarding flushed data, or appending after the token
 * has expired. Likewise, a `create` token proves only that a new file's inode id was reserved at
 * the time.
 */
import { allowsRead, readGrant } from "../../blocks/access.ts";
import {
  type BlockClient,
  type BlockFileId,
  blockFileName,
  type BlockFileSink,
  type BlockRead,
  type BlockService,
  type BlockUser,
  type Demand,
  type Sent,
  type BlockPut,
  unknownUser,
} from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { isSealed } from "../../lib/encrypted-text.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import {
  type BlockToken,
  type BlockTokens,
  grantFor,
  allowsCreate,
  uidOfOwner,
} from "../../security/block-tokens.ts";
import type { AuditLog } from "../../security/audit-log.ts";

/** Up to this age, a write token is accepted as proof that its lease still exists. */
const freshMs = 2000;
/**
 * Number of recently opened block files to remember, to detect a token that is replayed to open one
 * again. It must exceed the number that a worker can open within `freshMs`.
 */
const rememberedOpens = 50_000;

export interface BlockGuardOptions {
  readonly service: BlockService;
  readonly tokens: BlockTokens;
  /** Checks that a token's ids belong to the masters' history. See `ClusterBinding.admitToken`. */
  admit(token: BlockToken): Promise<void> | undefined;
  readonly blockSizeBytes: number;
  readonly clock: Pick<Clock, "wallMs">;
  readonly audit?: AuditLog | undefined;
  /**
   * Host paths of the tier directories, which are redacted from errors that are sent to clients.
   */
  readonly tierPaths: readonly string[];
  /**
   * Asks the masters whether the block file's write lease still exists, and how many of its bytes
   * are committed.
   */
  writeState(blockFile: BlockFileId): Promise<{ isLeased: boolean; committedBytes: number }>;
  /**
   * Asks the masters whether the inode id of every block file is still reserved for a new file that
   * has not been committed yet.
   */
  areReserved(blockFiles: readonly BlockFileId[]): Promise<boolean>;
}

export class BlockGuard implements BlockService {
  readonly #options: BlockGuardOptions;
  readonly #opened = lru<string, true>(rememberedOpens);

  constructor(options: BlockGuardOptions) {
    this.#options = options;
  }

  /**
   * Returns the user for whom a token was issued, or undefined if a worker issued it to itself. All
   * missing and forged tokens count as one user. A mount with a certificate has one token for its
   * batches of small files, which therefore count as the superuser's.
   */
  userOf(token: BlockToken | undefined): BlockUser | undefined {
    if (token === undefined || !this.#options.tokens.isAuthentic(token)) return unknownUser;
    if (token.owner === "") return undefined;
    const uid = uidOfOwner(token.owner) ?? 0;
    return { name: `${uid}`, isTrusted: !token.owner.endsWith(`/${uid}`) };
  }

  async *read<S extends Sent = never>(
    request: BlockRead,
    signal: AbortSignal,
    demand?: Demand<S>,
  ): AsyncIterable<Uint8Array | S> {
    const { service, blockSizeBytes } = this.#options;
    try {
      const token = await this.#verify(request.token);
      // A user who claimed to be an owner could have sole copies evicted first.
      const mayClaim = token.owner === "" || (request.purpose ?? "probe") === "probe";
      const mayKeep = request.keep !== "load" || token.owner === "" || token.mayLoad === true;
      if (!mayClaim || !mayKeep || !allowsRead(token, request, blockSizeBytes)) throw notCovered();
      yield* service.read(request, signal, demand);
    } catch (error) {
      this.#audit("readBlock", request.blockFile, request.token, error);
      this.#rethrow(isSealed(request.ufs?.path ?? "") ? withoutPath(error) : error);
    }
  }

  openBlockFile(
    blockFile: BlockFileId,
    options: { resumeAt: number; token?: BlockToken | undefined },
  ): Promise<BlockFileSink> {
    return this.#open(blockFile, options).catch((error: unknown) => {
      this.#audit("writeBlock", blockFile, options.token, error);
      throw error;
    });
  }

  async putWhole(put: BlockPut): Promise<boolean> {
    const { files, token: given } = put;
    const { service, clock } = this.#options;
    const blockFiles = files.map(({ blockFile }) => blockFile);
    try {
      const token = await this.#verify(given);
      if (files.length === 0 || !blockFiles.every((each) => allowsCreate(token, each)))
        throw notCovered();
      const names = blockFiles.map(blockFileName);
      const isFresh = Math.abs(clock.wallMs() - token.issuedAtMs) < freshMs;
      const isProof = isFresh && !names.some((name) => this.#opened.has(name));
      if (!isProof && !(await this.#options.areReserved(blockFiles))) {
        throw new WeirError("LeaseLost", "Cannot write: the inode id is no longer reserved");
      }
      for (const name of names) this.#opened.set(name, true);
      return await service.putWhole!(put);
    } catch (error) {
      if (files.length > 0) this.#audit("writeBlock", blockFiles[0]!, given, error);
      return this.#rethrow(error);
    }
  }

  #verify(given: BlockToken | undefined): BlockToken | Promise<BlockToken> {
    const token = this.#options.tokens.verify(given);
    return this.#options.admit(token)?.then(() => token) ?? token;
  }

  #audit(operation: string, { inode }: BlockFileId, token: BlockToken | undefined, error: unknown) {
    const { audit, tokens } = this.#options;
    const details = () => ({
      tokenOwner: token !== undefined && tokens.isAuthentic(token) ? token.owner : undefined,
      target: { inode },
    });
    audit?.recordIfDenied({ peer: "nats", operation, details }, error);
  }

  async #open(
    blockFile: BlockFileId,
    { resumeAt, token: given }: { resumeAt: number; token?: BlockToken | undefined },
  ): Promise<BlockFileSink> {
    const { service, clock } = this.#options;
    const token = await this.#verify(given);
    const grant = token.mode === "read" ? undefined : grantFor(token, blockFile);
    if (grant === undefined || resumeAt < grant.size) throw notCovered();
    const name = blockFileName(blockFile);
    const isFresh = Math.abs(clock.wallMs() - token.issuedAtMs) < freshMs;
    if (token.mode === "write" && (!isFresh || resumeAt > 0 || this.#opened.has(name))) {
      await this.#requireWritable(blockFile, resumeAt);
    }
    const sink = await service.openBlockFile(blockFile, { resumeAt }).catch(this.#rethrow);
    this.#opened.set(name, true);
    return this.#guarded(sink, blockFile, token);
  }

  #guarded(sink: BlockFileSink, blockFile: BlockFileId, token: BlockToken): BlockFileSink {
    const { tokens, clock } = this.#options;
    const openedAt = sink.length;
    const isClient = token.mode === "write";
    let checkAtMs = token.expiresAtMs;
    return {
      get length() {
        return sink.length;
      },
      // The token for forwarding this write to the next replica. It has a new expiry time but keeps
      // the client's issue time, so that the next worker applies the same checks.
      downstreamToken: () => tokens.reissue(token, token, token.issuedAtMs),
      preferDisk: async () => sink.preferDisk?.().catch(this.#rethrow),
      append: async (chunk) => {
        if (isClient && clock.wallMs() >= checkAtMs) {
          await this.#requireWritable(blockFile, sink.length);
          checkAtMs = clock.wallMs() + tokens.lifetimeMs;
        }
        await sink.append(chunk).catch(this.#rethrow);
      },
      flush: (options) => sink.flush(options).catch(this.#rethrow),
      close: async ({ keep }) => {
        // Closing without `keep` discards the bytes of this stream, which a client must not do once
        // some of them are committed. Throwing aborts the stream instead, and an abort keeps all
        // flushed data.
        if (isClient && !keep && (await this.#stateOf(blockFile)).committedBytes > openedAt) {
          throw committed();
        }
        await sink.close({ keep }).catch(this.#rethrow);
      },
      abort: () => sink.abort(),
    };
  }

  async #requireWritable(blockFile: BlockFileId, offset: number): Promise<void> {
    const { isLeased, committedBytes } = await this.#stateOf(blockFile);
    if (!isLeased) throw new WeirError("LeaseLost", "Cannot write: the write lease has ended");
    if (offset < committedBytes) throw committed();
  }

  async #stateOf(blockFile: BlockFileId) {
    try {
      return await this.#options.writeState(blockFile);
    } catch (cause) {
      // The masters are unreachable. Throwing `Unauthenticated` makes the client fetch a fresh
      // token, with which this worker can accept a new write without asking the masters.
      const message = "Cannot confirm the block token: the worker cannot reach the masters";
      throw new WeirError("Unauthenticated", message, { cause });
    }
  }

  readonly #rethrow = (thrown: unknown): never => {
    const { code, message, redirectTo } = toWeirError(thrown, "Cannot access the block file");
    const hidden = this.#options.tierPaths.reduce(
      (text, path) => text.replaceAll(path, "TIER"),
      message,
    );
    throw new WeirError(code, hidden, { cause: thrown, redirectTo });
  };
}

/** Returns a client that signs a token for each of the worker's own requests. */
export function withOwnTokens(
  client: BlockClient,
  tokens: BlockTokens,
  blockSizeBytes: number,
): BlockClient {
  return {
    read: (worker, request, options) => {
      const grants = [readGrant(request, blockSizeBytes)];
      const token = tokens.issue({ mode: "read", owner: "", grants });
      return client.read(worker, { ...request, token }, options);
    },
    openBlockFile: (chain, blockFile, options) => {
      const grants = [{ ...blockFile, size: options.resumeAt, ufs: undefined }];
      const token = tokens.issue({ mode: "rewrite", owner: "", grants });
      return client.openBlockFile(chain, blockFile, { ...options, token });
    },
    close: () => client.close(),
  };
}

/** An error of the UFS names the path, which this reader must not learn (security/sealed-fingerprints.ts). */
function withoutPath(thrown: unknown): WeirError {
  const error = toWeirError(thrown, "Cannot read the block");
  const { code, redirectTo } = error;
  if (code === "Unauthenticated") return error;
  return new WeirError(code, `Cannot read the block: ${code}`, { cause: thrown, redirectTo });
}

function notCovered(): WeirError {
  return new WeirError(
    "PermissionDenied",
    "Cannot accept the block token: it does not cover this request",
  );
}

function committed(): WeirError {
  return new WeirError("PermissionDenied", "Cannot change bytes that are already committed");
}
