/**
 * Chooses the workers that serve this client's reads of data that is in a UFS.
 *
 * Invariants
 * 1. Only a failure moves reads from a stripe's owner to the next in rank. A slow owner may be
 *    fetching from the UFS, and another worker would fetch the same bytes again.
 * 2. A worker is tested for co-location only if it has the name or an address of this machine, or if
 *    the read concerns it anyway. A read waits for that test only in the first case.
 */
import { randomInt } from "node:crypto";
import { hostname } from "node:os";
import type { WorkerId } from "../../lib/ids.ts";
import type { StripeAt } from "../../rpc/placement.ts";
import type { WorkerInfo } from "../../rpc/protocol/types/workers.ts";
import type { ColocatedWorker, ColocatedWorkers } from "../short-circuit/colocated-workers.ts";
import type { Workers } from "../workers.ts";
import { distanceTo, type ReplicaChoice } from "./replica-choice.ts";

/** Workers that one attempt may ask to load a stripe. */
const maxLoaders = 3;

export interface OwnersOptions {
  readonly workers: Pick<Workers, "refreshIfOld" | "liveNow" | "get" | "placement">;
  readonly sharing: Pick<ColocatedWorkers, "prove" | "isProven" | "proven">;
  readonly replicas: Pick<ReplicaChoice, "avoids" | "isDown">;
  /** See `client.zone`. */
  readonly zone?: string | undefined;
  /** See `client.machine`. */
  readonly machine?: string | undefined;
}

export class Owners {
  /** Identifies this client to the owners; see `BlockRead.reader`. */
  readonly reader = randomInt(2 ** 32);
  readonly #options: OwnersOptions;
  readonly #machine: string;
  #near: { readonly of: object; readonly ids: WorkerId[] } | undefined;

  constructor(options: OwnersOptions) {
    this.#options = options;
    this.#machine = options.machine ?? hostname();
  }

  /** Waits for the first worker list. An outdated one is used, so reads need no master. */
  async ready(): Promise<void> {
    const { workers } = this.#options;
    const refreshed = workers.refreshIfOld();
    refreshed.catch(() => undefined);
    if (workers.placement.isEmpty) await refreshed;
  }

  /** The zone whose workers this client reads from, if zones have their own caches. */
  get zone(): string | undefined {
    const { workers, zone } = this.#options;
    if (zone || !workers.placement.hasZones) return zone || undefined;
    const [near] = this.#nearWorkers();
    return near === undefined ? undefined : workers.get(near)?.cacheZone;
  }

  /** Returns the stripe's owner and the workers that stand in for it, those that are down last. */
  of(stripe: StripeAt): WorkerId[] {
    const { workers, replicas } = this.#options;
    const members = workers.placement.rankLive(stripe, this.zone);
    const isUp = (id: WorkerId) => !replicas.isDown(id);
    const up = members.filter(isUp);
    if (up.length >= maxLoaders) return up.slice(0, maxLoaders);
    const all = workers.placement.rankAll(stripe);
    return [...new Set([...up, ...all.filter(isUp), ...members, ...all])].slice(0, maxLoaders);
  }

  /** Returns the first of `of`, which usually needs no sorting. */
  first(stripe: StripeAt): WorkerId | undefined {
    const { workers, replicas } = this.#options;
    const owner = workers.placement.owner(stripe, this.zone);
    const isUp = owner !== undefined && workers.placement.isLive(owner) && !replicas.isDown(owner);
    return isUp ? owner : this.of(stripe)[0];
  }

  /** Returns whether the worker is co-located, or has the name or an address of this machine. */
  isNear(id: WorkerId): boolean {
    const { workers, sharing } = this.#options;
    const worker = workers.get(id);
    return sharing.isProven(id) || (worker !== undefined && this.#isHere(worker));
  }

  /** Returns whether this client is known to have access to the worker's storage. */
  isShared(id: WorkerId): boolean {
    return this.#options.sharing.isProven(id);
  }

  /** Returns access to the storage of a worker that the read concerns, if it is co-located. */
  async shared(id: WorkerId): Promise<ColocatedWorker | undefined> {
    const { sharing, replicas } = this.#options;
    if (replicas.isDown(id)) return undefined;
    const proof = sharing.prove(id);
    return this.isNear(id) ? await proof : undefined;
  }

  /** Returns the workers that may be co-located and cache a stripe for this client, best first. */
  local(stripe: StripeAt): WorkerId[] {
    const { workers, sharing, replicas } = this.#options;
    const owner = this.first(stripe);
    if (owner === undefined) return [];
    // Workers on the owner's machine are tested when they own something, so none is awaited here.
    const isOwnerNear = this.isNear(owner);
    const others = this.#nearWorkers().filter(
      (id) => id !== owner && !replicas.avoids(id) && (!isOwnerNear || sharing.isProven(id)),
    );
    if (others.length < 2) return [owner, ...others];
    return [owner, ...workers.placement.rankAll(stripe).filter((id) => others.includes(id))];
  }

  /** Returns the worker that owns every stripe of an object, if one does whatever their hashes. */
  soleOwner(object: Omit<StripeAt, "offset">): WorkerId | undefined {
    return this.#options.workers.placement.soleOwner(object, this.zone);
  }

  #isHere({ host, address }: WorkerInfo): boolean {
    return host === this.#machine || distanceTo(address, false) < 2;
  }

  #nearWorkers(): WorkerId[] {
    const { workers, sharing } = this.#options;
    if (this.#near?.of !== workers.placement) {
      const near = workers.liveNow().filter((worker) => this.#isHere(worker));
      this.#near = { of: workers.placement, ids: near.map(({ id }) => id) };
    }
    return [...new Set([...this.#near.ids, ...sharing.proven])];
  }
}
