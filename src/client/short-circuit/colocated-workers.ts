/**
 * Workers whose storage this process shares: it has read the nonces in their directories. That opens their files to it, under
 * leases, which are renewed here.
 *
 * Invariant: proof and leases are those of one connection, and are lost with it.
 */
import { readFile, statfs } from "node:fs/promises";
import { join } from "node:path";
import type { Clock } from "../../lib/clock.ts";
import { DiskCalls } from "../../lib/os/disk-calls.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { RpcClient } from "../../rpc/transport/client.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { Workers } from "../workers.ts";

/** Of a call that costs the worker next to nothing. */
export const callTimeoutMs = 3000;
/** How long a worker that was lost, or a block file that is not there, is not asked again. */
export const refusalMs = 1000;
/** The same of one that shares nothing. */
const foreignMs = 30_000;
/** How often leases are renewed at the latest, and so the loss of a worker is noticed. */
const renewEveryMs = 2000;
/** statfs(2): f_type of tmpfs. Reads of memory are done at once, they never block. */
const tmpfsMagic = 0x01021994;

export interface SharedDirectory {
  readonly path: string;
  readonly inMemory: boolean;
  /** By which its files are used: the disk may hang below a worker that answers. */
  readonly calls: DiskCalls;
}

/** A disk holds up so many threads of this process, of which there are four. */
const maxCallsAtOnce = 3;

/** What a worker shares with this process. */
export class SharedWorker {
  readonly connection: RpcClient;
  readonly #directories: readonly SharedDirectory[];
  /** Names of block files that the worker holds for this client. */
  readonly leased = new Set<string>();
  /** Until when its files are not written to: something was in the way. */
  unfitUntilMs = Number.NEGATIVE_INFINITY;
  /** Leases on files that are open. */
  leases = 0;
  stopRenewing: (() => void) | undefined;

  constructor(connection: RpcClient, directories: readonly SharedDirectory[]) {
    this.connection = connection;
    this.#directories = directories;
  }

  /** Which of the directories a file is in, if it is in any. */
  directoryOf(path: string): SharedDirectory | undefined {
    return this.#directories.find((directory) => path.startsWith(`${directory.path}/`));
  }
}

interface Proof {
  readonly proof: Promise<SharedWorker | undefined>;
  untilMs: number;
  /** The connection that it is of, once it came to something. */
  link: object | undefined;
}

export interface SharedWorkersOptions {
  /** Where the control connections of workers are found. */
  readonly workers: Pick<Workers, "get" | "refresh" | "connection">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly enabled: boolean;
  /** How long a call to a disk may take, which goes to the memory of the system as a rule. */
  readonly diskTimeoutMs: number;
  /** Its leases are gone. */
  readonly onLost: (connection: RpcClient) => void;
}

export class SharedWorkers {
  readonly #options: SharedWorkersOptions;
  /** By the worker's address. */
  readonly #proofs = new Map<string, Proof>();
  /** By directory; they outlive the proofs, as what hangs does. */
  readonly #disks = new Map<string, DiskCalls>();
  #closed = false;

  constructor(options: SharedWorkersOptions) {
    this.#options = options;
  }

  /** What the worker shares with this process; undefined where that is nothing, or is not to be used. */
  async prove(id: WorkerId): Promise<SharedWorker | undefined> {
    const { workers, clock, logger, enabled } = this.#options;
    if (!enabled || this.#closed) return undefined;
    if (workers.get(id) === undefined) await workers.refresh().catch(() => undefined);
    const worker = workers.get(id);
    if (worker === undefined) return undefined;
    const connection = workers.connection(worker);
    const known = this.#proofs.get(worker.address);
    const isLost = known?.link !== undefined && known.link !== connection.link;
    if (known !== undefined && !isLost && clock.monotonicMs() < known.untilMs) return known.proof;
    if (isLost) this.#options.onLost(connection);
    const proof = this.#proveAt(connection).catch((error: unknown) => {
      logger.debug({ worker: id, error: String(error) }, "no short circuit");
      return undefined;
    });
    const state: Proof = { proof, untilMs: Number.POSITIVE_INFINITY, link: undefined };
    this.#proofs.set(worker.address, state);
    void proof.then((shared) => {
      if (shared !== undefined) state.link = connection.link;
      if (state.link === undefined) state.untilMs = clock.monotonicMs() + foreignMs;
    });
    return proof;
  }

  /** Whether it was proved before that the worker shares its storage. */
  isProven(id: WorkerId): boolean {
    const address = this.#options.workers.get(id)?.address;
    return address !== undefined && this.#proofs.get(address)?.link !== undefined;
  }

  /** Whether what a worker shared is still to be had. */
  async isHeld(shared: SharedWorker): Promise<boolean> {
    return (await this.#proofs.get(shared.connection.address)?.proof) === shared;
  }

  /** Keeps the leases of a worker alive, as long as `leases` of it are counted. */
  renewAfter(shared: SharedWorker, periodMs: number): void {
    const { clock } = this.#options;
    shared.stopRenewing ??= clock.after(Math.min(periodMs, renewEveryMs), () => {
      shared.stopRenewing = undefined;
      if (this.#closed || shared.leases === 0) return;
      shared.connection.call(workerApi.renewLeases, {}, { deadlineMs: callTimeoutMs }).then(
        ({ leaseMs }) => this.renewAfter(shared, leaseMs / 3),
        () => this.forget(shared.connection),
      );
    });
  }

  /** The connection was lost, and with it proof and leases. */
  forget(connection: RpcClient): void {
    if (!this.#proofs.has(connection.address)) return;
    this.#proofs.set(connection.address, {
      proof: Promise.resolve(undefined),
      untilMs: this.#options.clock.monotonicMs() + refusalMs,
      link: undefined,
    });
    this.#options.onLost(connection);
    // Leases end with it, those as well that were given after nobody waited any more.
    connection.abandon("its block leases are given up");
  }

  close(): void {
    this.#closed = true;
    for (const { proof } of this.#proofs.values()) {
      void proof.then((shared) => shared?.stopRenewing?.());
    }
    this.#proofs.clear();
  }

  async #proveAt(connection: RpcClient): Promise<SharedWorker | undefined> {
    const options = { deadlineMs: callTimeoutMs };
    const { directories } = await connection.call(workerApi.tiers, {}, options);
    const nonceIn = (directory: string) =>
      this.#callsOf(directory).run(() => readFile(join(directory, "nonce"), "utf8"));
    const nonces = await Promise.all(directories.map((each) => nonceIn(each).catch(() => "")));
    if (nonces.every((nonce) => nonce === "")) return undefined;
    const { local } = await connection.call(workerApi.proveLocal, { nonces }, options);
    const shared: SharedDirectory[] = [];
    for (const [index, path] of directories.entries()) {
      if (local[index] !== true) continue;
      const calls = this.#callsOf(path);
      const { type } = await calls.run(() => statfs(path));
      shared.push({ path, inMemory: type === tmpfsMagic, calls });
    }
    return shared.length === 0 ? undefined : new SharedWorker(connection, shared);
  }

  #callsOf(directory: string): DiskCalls {
    const known = this.#disks.get(directory);
    if (known !== undefined) return known;
    const limits = { callMs: this.#options.diskTimeoutMs, maxAtOnce: maxCallsAtOnce };
    const made = new DiskCalls(directory, limits);
    this.#disks.set(directory, made);
    return made;
  }
}
