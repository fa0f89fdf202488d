/**
 * Decides which workers a client asks for a range of a file, and in which order. Every read path
 * calls `chooseRoutes`, and then only tries the routes in turn.
 *
 * Dirty data exists only on its holders. Data that is in a UFS follows three rules:
 * 1. A last holder on this machine is probed first. Schedulers send tasks there, and through the
 *    owner their data would cross the network twice. It may have evicted the data, so it never loads.
 * 2. A co-located worker loads the range for a reader that can read it in place, even if another
 *    worker owns the stripe. It then forwards its miss to the owner.
 * 3. Otherwise the stripe's owner serves the range. It probes the other last holders itself.
 */
import type { LayoutRoute } from "../../blocks/read/layout-reader.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { StripeAt } from "../../rpc/placement.ts";
import type { Owners } from "./owners.ts";
import type { ReplicaChoice } from "./replica-choice.ts";

export interface Route extends LayoutRoute {
  /**
   * With `inPlace`, the reader skips the route unless it has access to the worker's storage. With
   * `either`, it uses the network in that case. That test can take a request, so it is left to the
   * reader, which makes it only for the routes that it reaches.
   */
  readonly transport: "inPlace" | "network" | "either";
}

export interface RoutedRead {
  /**
   * - `stream`: the ordinary read over the network. It hedges, and is the last resort of the others.
   * - `inPlace`: makes the range readable from a co-located worker's files.
   * - `get`: one request for a few cached bytes.
   * - `batch`: one piece of a batched read. It is not retried.
   * - `prefetch`: a small file that nobody has asked for yet. It is taken only from caches.
   * - `whole`: one file with all the bytes, for FUSE passthrough.
   */
  readonly kind: "whole" | "stream" | "inPlace" | "get" | "batch" | "prefetch";
  /** The holders of dirty data, or else the last holders, in the order of the layout. */
  readonly holders: readonly WorkerId[];
  /** The stripe that contains the range, or undefined if the data is dirty. */
  readonly stripe: StripeAt | undefined;
  /** For `get`: whether one has missed before, which suggests that the last holders have no data. */
  readonly hasMissed?: boolean;
}

export interface ClusterView {
  readonly owners: Pick<Owners, "of" | "first" | "local" | "isNear" | "isShared">;
  readonly replicas: Pick<ReplicaChoice, "inOrder" | "avoids" | "isDown">;
}

/** Returns the routes to try, best first. It sends no request, so call `Owners.ready` before. */
export function chooseRoutes(read: RoutedRead, { owners, replicas }: ClusterView): Route[] {
  const { kind, stripe } = read;
  // `inOrder` breaks ties at random to spread the load. These kinds instead return to the same
  // holder with each read.
  const keepsOrder =
    kind === "inPlace" || kind === "whole" || (kind === "get" && stripe !== undefined);
  const holders = keepsOrder ? read.holders : replicas.inOrder(read.holders);
  const via = (transport: Route["transport"], ids: readonly WorkerId[], loads = false) =>
    ids.map((worker): Route => ({ worker, transport, loads, holders }));
  const isNearHolder = (id: WorkerId) => holders.includes(id) && owners.isNear(id);
  switch (kind) {
    case "stream": {
      const [owner, ...standIns] = stripe ? owners.of(stripe) : [];
      if (owner === undefined) return via("network", holders);
      // A slow owner is hedged with a probe. Without holders, the next in rank may have a replica.
      const fallbacks = holders.length > 0 ? holders : standIns.slice(0, 1);
      const probed = fallbacks.filter((id) => id !== owner && !replicas.avoids(id));
      const isEarly = (id: WorkerId) =>
        replicas.avoids(owner) || (isNearHolder(id) && !isNearHolder(owner));
      const [early, late] = [probed.filter(isEarly), probed.filter((id) => !isEarly(id))];
      const first = [...via("network", early), ...via("network", [owner], true)];
      return [...first, ...via("network", late), ...via("network", standIns, true)];
    }
    case "inPlace": {
      if (stripe === undefined) return via("inPlace", holders);
      const loaders = owners.local(stripe);
      const probed = holders.filter((id) => id !== loaders[0] && owners.isNear(id));
      return [...via("inPlace", probed), ...via("inPlace", loaders, true)];
    }
    case "whole": {
      const near =
        stripe && [...holders, ...owners.local(stripe)].filter((id) => owners.isNear(id));
      return via("inPlace", near ?? holders);
    }
    case "get": {
      const owner = stripe && owners.first(stripe);
      const skipsHolders = read.hasMissed === true || isNearHolder(owner!);
      const near = stripe && !skipsHolders ? holders.find(isNearHolder) : undefined;
      const worker = stripe ? (near ?? owner) : holders[0];
      // A slow worker needs a stream's hedging, and a co-located one is better read in place.
      const isUsable = worker !== undefined && !replicas.avoids(worker) && !owners.isShared(worker);
      return via("network", isUsable ? [worker] : []);
    }
    case "batch": {
      const loaders = stripe ? owners.local(stripe) : [];
      const probed = holders.filter((id) => !stripe || (id !== loaders[0] && owners.isNear(id)));
      const local = [...via("either", probed.slice(0, 1)), ...via("inPlace", loaders, true)];
      return [...local, ...via("network", loaders.slice(0, 1), true)];
    }
    case "prefetch": {
      // Even a remote holder comes before the owner, which saves the owner a copy.
      const all = stripe ? [...holders.slice(0, 1), ...owners.of(stripe).slice(0, 1)] : holders;
      return via(
        "either",
        [...new Set(all)].filter((id) => !replicas.isDown(id)),
      );
    }
  }
}
