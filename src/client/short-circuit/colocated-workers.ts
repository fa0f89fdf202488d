/**
 * Tracks the workers whose tier directories this client can access directly. The client proves its
 * access by reading a random value (nonce) from each directory and sending it to the worker. It may
 * then use block files under leases, which are renewed here.
 *
 * Invariant: after a reconnect, the client must prove its access and take its leases again.
 */
import { randomUUID } from "node:crypto";
import { readFile, statfs } from "node:fs/promises";
import { join } from "node:path";
import type { BlockPut } from "../../blocks/types.ts";
import { headerOfPut } from "../../blocks/write/put.ts";
import type { Clock } from "../../lib/clock.ts";
import { DiskCalls } from "../../lib/os/disk-calls.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { RpcClient } from "../../rpc/tcp/client.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import { rootOfMountNamespace } from "../../lib/os/mount-namespace.ts";
import type { RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { TrustHistory } from "../../security/tier-trust.ts";
import type { Workers } from "../workers.ts";
import { ContainerTier } from "./container-tier.ts";
import type { SharedDirectory } from "./shared-directory.ts";

/** Timeout for cheap worker calls. */
export const callTimeoutMs = 3000;
/** Delay before retrying a lost worker or a missing block file. */
export const refusalMs = 1000;
/**
 * Delay before checking again a worker whose tier directories this process could not access. It
 * doubles with each such answer, because a client may read from hundreds of remote workers.
 */
const foreign: RetryPolicy = { firstMs: 30_000, maxMs: 3_600_000 };
/** Maximum lease renewal interval. Renewals also detect a lost worker. */
const renewEveryMs = 2000;
/** The statfs(2) f_type of tmpfs. Reads from it never block, so they are synchronous. */
const tmpfsMagic = 0x01021994;

/** A hung disk may block at most this many of libuv's four threads. */
const maxCallsAtOnce = 3;

/** The complete content of a block file. */
export interface WholeContent {
  readonly content: Uint8Array;
  /** Requests an fsync on disk tiers. */
  readonly sync: boolean;
  /** Prefers a disk tier to memory. */
  readonly toDisk?: boolean;
  /** The caller has more to write, but can do that in another block file. */
  readonly isOptional?: boolean;
}

/** A co-located worker and the tier directories that it shares with this process. */
export class ColocatedWorker {
  /**
   * Changes each time that the client verifies its access to the worker, even at the same address.
   */
  readonly id = randomUUID();
  readonly connection: RpcClient;
  readonly #directories: readonly SharedDirectory[];
  /** After a failure, short-circuit writes are disabled until this time. */
  writesDisabledUntilMs = Number.NEGATIVE_INFINITY;
  /**
   * Number of this worker's files that are open here. Leases are renewed while it is above zero.
   */
  leases = 0;
  stopRenewing: (() => void) | undefined;

  constructor(connection: RpcClient, directories: readonly SharedDirectory[]) {
    this.connection = connection;
    this.#directories = directories;
  }

  /**
   * Whether the worker runs in another container. If so, this client may read its files but not
   * write them.
   */
  get isInContainer(): boolean {
    return this.#directories.some(({ container }) => container !== undefined);
  }

  /** Like `BlockClient.putWhole`. Returns undefined if the worker does not consider this client co-located. */
  async put(
    put: BlockPut,
    limits: { readonly deadlineMs: number; readonly signal?: AbortSignal },
  ): Promise<boolean | undefined> {
    const contents = put.files.map(({ bytes }) => bytes);
    const payload = contents.length === 1 ? contents[0]! : Buffer.concat(contents);
    const request = { header: headerOfPut(put), payload };
    return (await this.connection.call(workerApi.put, request, limits)).stored?.isOnDisk;
  }

  /** Returns the shared directory that contains `path`, if any. */
  directoryOf(path: string): SharedDirectory | undefined {
    const found = this.#directories.find((directory) => path.startsWith(`${directory.path}/`));
    return found?.container?.isTrusted === false ? undefined : found;
  }
}

interface Proof {
  readonly proof: Promise<ColocatedWorker | undefined>;
  untilMs: number;
  /** Yields the delay that follows if this proof fails. */
  readonly retry: Retry;
  /**
   * The connection on which the worker accepted this client as co-located. After a reconnect the
   * check must be repeated.
   */
  link: object | undefined;
  /** The worker's machine at the time. A pod keeps its address when it moves to another one. */
  readonly host?: string;
}

export interface ColocatedWorkersOptions {
  /** Provides the workers' control connections. */
  readonly workers: Pick<Workers, "get" | "refresh" | "connection">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly enabled: boolean;
  /**
   * If set, tier directories are treated as belonging to another container (see `ContainerTier`).
   */
  readonly containerTrust?: TrustHistory | undefined;
  /** Timeout for one disk operation, which usually only touches the page cache. */
  readonly diskTimeoutMs: number;
  /** Called when a connection's leases are lost. */
  readonly onLost: (connection: RpcClient) => void;
}

export class ColocatedWorkers {
  readonly #options: ColocatedWorkersOptions;
  /** Keyed by worker address. */
  readonly #proofs = new Map<string, Proof>();
  /**
   * The timeout and concurrency limiter of each tier directory. Limiters are kept across
   * reconnects, so that calls stuck on a hung disk still count toward the limit.
   */
  readonly #disks = new Map<string, DiskCalls>();
  readonly #everProven = new Set<WorkerId>();
  #closed = false;

  constructor(options: ColocatedWorkersOptions) {
    this.#options = options;
  }

  /**
   * Checks whether this process can access the worker's tier directories, by reading their nonce
   * files. Returns undefined if it cannot, or if short-circuit access is disabled.
   */
  async prove(id: WorkerId): Promise<ColocatedWorker | undefined> {
    const { workers, clock, logger, enabled } = this.#options;
    if (!enabled || this.#closed) return undefined;
    if (workers.get(id) === undefined) await workers.refresh().catch(() => undefined);
    const worker = workers.get(id);
    if (worker === undefined) return undefined;
    const connection = workers.connection(worker);
    const { address, host } = worker;
    const last = this.#proofs.get(address);
    const hasMoved = last?.link === undefined && (last?.host ?? host) !== host;
    const known = hasMoved ? undefined : last;
    const isLost = known?.link !== undefined && known.link !== connection.link;
    if (known !== undefined && !isLost && clock.monotonicMs() < known.untilMs) return known.proof;
    if (isLost) this.#options.onLost(connection);
    const retry = known?.retry ?? new Retry(foreign);
    const proof = this.#proveAt(connection).catch((error: unknown) => {
      retry.reset();
      logger.debug({ worker: id, error: String(error) }, "short-circuit access is unavailable");
      return undefined;
    });
    const state: Proof = { proof, untilMs: Infinity, retry, link: undefined, host };
    this.#proofs.set(address, state);
    void proof.then((shared) => {
      if (shared !== undefined) state.link = connection.link;
      if (state.link !== undefined) this.#everProven.add(id);
      else state.untilMs = clock.monotonicMs() + retry.nextPauseMs();
      if (shared !== undefined) retry.reset();
    });
    return proof;
  }

  /** Like `prove`, for writes, which a worker in another container takes only over NATS. */
  async writable(id: WorkerId): Promise<ColocatedWorker | undefined> {
    const shared = await this.prove(id);
    return shared?.isInContainer === false ? shared : undefined;
  }

  /** Whether any worker has ever been co-located. */
  get hasProven(): boolean {
    return this.#everProven.size > 0;
  }

  /** The workers for which `isProven` is true. */
  get proven(): WorkerId[] {
    return [...this.#everProven].filter((id) => this.isProven(id));
  }

  /** Returns whether an earlier `prove` call found the worker's tier directories accessible. */
  isProven(id: WorkerId): boolean {
    const address = this.#options.workers.get(id)?.address;
    return address !== undefined && this.#proofs.get(address)?.link !== undefined;
  }

  /** Renews a worker's leases periodically while `shared.leases` is above zero. */
  renewAfter(shared: ColocatedWorker, periodMs: number): void {
    const { clock } = this.#options;
    shared.stopRenewing ??= clock.after(Math.min(periodMs, renewEveryMs), () => {
      shared.stopRenewing = undefined;
      if (this.#closed || shared.leases === 0) return;
      // Drop the leases if the connection was re-established. The worker may have restarted, and
      // would then accept the renewal without knowing any of the leases.
      const { link } = this.#proofs.get(shared.connection.address) ?? {};
      if (link !== undefined && link !== shared.connection.link) {
        this.forget(shared.connection);
        return;
      }
      // Giving up restarts the open writes, so use the time that the leases allow.
      const deadlineMs = Math.max(callTimeoutMs, periodMs);
      shared.connection.call(workerApi.renewLeases, {}, { deadlineMs }).then(
        ({ leaseMs }) => this.renewAfter(shared, leaseMs / 3),
        () => this.forget(shared.connection),
      );
    });
  }

  /** Drops the leases of a failed connection, and forgets that its worker is co-located. */
  forget(connection: RpcClient): void {
    if (!this.#proofs.has(connection.address)) return;
    this.#proofs.set(connection.address, {
      proof: Promise.resolve(undefined),
      untilMs: this.#options.clock.monotonicMs() + refusalMs,
      retry: new Retry(foreign),
      link: undefined,
    });
    this.#options.onLost(connection);
    // Disconnect, so that the worker releases all of this client's leases. That includes any that
    // the client does not know of because its request timed out.
    connection.abandon("its block leases were dropped");
  }

  close(): void {
    this.#closed = true;
    for (const { proof } of this.#proofs.values()) {
      void proof.then((shared) => shared?.stopRenewing?.());
    }
    this.#proofs.clear();
  }

  async #proveAt(connection: RpcClient): Promise<ColocatedWorker | undefined> {
    const options = { deadlineMs: callTimeoutMs };
    const { containerTrust, logger } = this.#options;
    const { directories, mountNamespace = "" } = await connection.call(
      workerApi.tiers,
      {},
      options,
    );
    const root = containerTrust ? await rootOfMountNamespace(mountNamespace) : "/";
    if (root === undefined) return undefined;
    const tiers = directories.map((path) => ({
      path,
      calls: this.#callsOf(path),
      container: containerTrust && new ContainerTier(join(root, path), containerTrust),
    }));
    const nonceIn = ({ path, calls, container }: (typeof tiers)[number]) =>
      calls
        .run(() => container?.nonce() ?? readFile(join(path, "nonce"), "utf8"))
        .catch((error: unknown) => {
          if (container)
            logger.warn({ path, error: String(error) }, "reading a local tier through NATS");
          return "";
        });
    const nonces = await Promise.all(tiers.map(nonceIn));
    if (nonces.every((nonce) => nonce === "")) return undefined;
    const { local } = await connection.call(workerApi.proveLocal, { nonces }, options);
    const shared: SharedDirectory[] = [];
    for (const [index, tier] of tiers.entries()) {
      if (local[index] !== true) continue;
      const { type } = await tier.calls.run(() => statfs(join(root, tier.path)));
      shared.push({ ...tier, inMemory: type === tmpfsMagic });
    }
    return shared.length === 0 ? undefined : new ColocatedWorker(connection, shared);
  }

  #callsOf(directory: string): DiskCalls {
    const limits = { callMs: this.#options.diskTimeoutMs, maxAtOnce: maxCallsAtOnce };
    return this.#disks.getOrInsertComputed(directory, () => new DiskCalls(directory, limits));
  }
}
