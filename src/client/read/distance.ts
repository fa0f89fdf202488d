/** Ranks workers by locality. Shared storage is proved by `LocalStorage`, never by address. */
import { hostname, networkInterfaces } from "node:os";

let known: ReadonlySet<string> | undefined;

/** Returns 0 for shared storage, 1 for the same machine, else 2. `address` is `host:port`. */
export function distanceTo(address: string | undefined, isShared: boolean): 0 | 1 | 2 {
  if (isShared) return 0;
  known ??= ownNames();
  return known.has(address?.slice(0, address.lastIndexOf(":")) ?? "") ? 1 : 2;
}

/** Returns this machine's names and addresses. They rarely change, so the caller caches them. */
function ownNames(): ReadonlySet<string> {
  const addresses = Object.values(networkInterfaces()).flatMap((each) => each ?? []);
  return new Set(["localhost", hostname(), ...addresses.map(({ address }) => address)]);
}
