/**
 * Bringing a tree of a union into its write layer, which can then move it in one step.
 *
 * Invariant: each file is shown at its path all the time, and read there by the fingerprint that it had: readers look for it at
 * the source until the move is over.
 */
import type { Going, UnderFileSystem } from "../types.ts";
import { type Found, parsePrint, type UnionLayers } from "./layers.ts";

/** Names of a directory that are moved before it is listed again, which costs a local one as much as it is large. */
export const movedAtOnce = 5000;

interface Gathering {
  readonly union: Pick<UnderFileSystem, "list">;
  readonly layers: UnionLayers;
  readonly going: Going;
  readonly operation: string;
}

/** Has the write layer show all at and below a path, and takes it out of the others that may be changed. May be repeated. */
export async function gather(of: Gathering, path: string, found: Found): Promise<void> {
  const { layers, going } = of;
  const { write } = layers;
  if ((await layers.having(layers.others, path)).length === 0) return;
  const { kind, mode, uid, gid } = found.stat;
  if (kind === "directory") {
    if (found.layer !== write) {
      await layers.makeParents(path, going);
      await write.ufs.mkdir(path, { mode, uid, gid }, going);
    }
    if (found.counting.some((layer) => layer !== write)) {
      // Once more for what others have put there meanwhile.
      let isAgain = false;
      while (await gatherBelow(of, path, { isAgain })) isAgain = true;
    }
    await layers.show(path, going);
  } else if (found.layer === write) await layers.mendCopy(path, write, found.stat, going);
  else await layers.copyUp(path, found, going);
  await layers.dropHidden(
    path,
    kind === "directory" ? "emptyDirectory" : "file",
    going,
    found.stat,
  );
  // It would move along, and stay for ever.
  if (layers.all[0] !== write) await layers.dropIdleMask(path, going);
}

/** Goes through the names of a directory, `isAgain` only those that other layers show; whether there were any such. */
async function gatherBelow(
  of: Gathering,
  directory: string,
  { isAgain }: { readonly isAgain: boolean },
): Promise<boolean> {
  const { union, layers, going, operation } = of;
  let hasBrought = false;
  for (let after: string | undefined; ; ) {
    const page = await union.list(directory, { after, limit: movedAtOnce, signal: going.signal });
    for (const { name, fingerprint } of page.entries) {
      if (isAgain && parsePrint(fingerprint).layer === layers.write.name) continue;
      const path = `${directory}/${name}`;
      const found = await layers.find(path, operation);
      if (found === undefined) continue;
      hasBrought ||= found.layer !== layers.write;
      await gather(of, path, found);
    }
    if (page.last) return hasBrought;
    after = page.after;
  }
}
