/** How far away workers are, to read from the nearest. What is shared is proved (`LocalStorage`), never told by an address. */
import { hostname, networkInterfaces } from "node:os";

let known: ReadonlySet<string> | undefined;

/** 0: its storage is read directly; 1: it is on this machine; 2: elsewhere. `address`: `host:port`. */
export function distanceTo(address: string | undefined, isShared: boolean): 0 | 1 | 2 {
  if (isShared) return 0;
  known ??= ownNames();
  return known.has(address?.slice(0, address.lastIndexOf(":")) ?? "") ? 1 : 2;
}

/** Asked for once: they may change, but not often. */
function ownNames(): ReadonlySet<string> {
  const addresses = Object.values(networkInterfaces()).flatMap((each) => each ?? []);
  return new Set(["localhost", hostname(), ...addresses.map(({ address }) => address)]);
}
