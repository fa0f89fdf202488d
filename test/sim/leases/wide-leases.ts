/** Makes the simulated clients look up single names under wide leases, in trees from the UFS. */
import { acquireUnlisted } from "../../../src/client/directory-leases/unlisted.ts";
import { lookUpLeased } from "../../../src/client/directory-leases/lookup-loader.ts";
import type { Random } from "../../../src/lib/clock.ts";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import type { PointReader } from "../../../src/master/metastore/types.ts";
import { edgeOf, inodeOf } from "../../../src/master/state/core/queries.ts";
import { leasesOn } from "../../../src/master/state/directory-leases/table.ts";
import { applyEntry } from "../../../src/master/state/machine.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { entryOf, pageOf, requestOf } from "../../master/state/machine-fixture.ts";
import { require } from "../violation.ts";
import { type Client, names } from "./client.ts";
import type { Master } from "./master.ts";

const treeCount = 64;

export class WideLeases {
  /** The number of names that were answered from a wide lease and checked. */
  answers = 0;
  readonly #random: Random;
  readonly #unused: InodeId[][];

  constructor(masters: readonly Master[], random: Random) {
    this.#random = random;
    this.#unused = masters.map(loadTrees)[0]!;
  }

  /** Returns the subdirectories of a tree that is not contended yet. */
  nextDirectories(): InodeId[] {
    return this.#unused.pop() ?? [];
  }

  /** Does a random operation. `committed` serves only to find a directory's name. */
  async act(client: Client, directories: readonly InodeId[], committed: PointReader) {
    const one = <T>(all: readonly T[]) => all[this.#random.below(all.length)]!;
    const { holder, options, host } = client;
    const directory = one(directories);
    const link = inodeOf(committed, directory)!.link!;
    const choice = this.#random.below(100);
    if (choice === 0) {
      const targetParent = inodeOf(committed, one(directories))!.link!.parent;
      const source = { sourceParent: link.parent, sourceName: link.name };
      const target = { targetParent, targetName: link.name, noReplace: true };
      await client.change({ kind: "rename", ...source, ...target }, [directory]);
    } else if (holder.table.has(link.parent)) {
      const place = choice < 20 ? link : { parent: directory, name: one(names) };
      const request = { ...place, consistency: "linearizable" } as const;
      const limits = { deadlineMs: 5000, idempotent: true };
      await lookUpLeased(holder, place, host.monotonicMs(), (withCover) =>
        options.masters.call(masterApi.lookup, { ...request, withCover }, limits),
      );
    } else if (!holder.demand.isRefused(link.parent, "wide")) {
      await acquireUnlisted(options, holder, link.parent, "wide");
    }
  }

  /** Like `Client.check`, for the looked-up names. @throws Violation */
  check(client: Client, directories: readonly InodeId[], committed: PointReader): void {
    const { pending, options, session } = client;
    const { cache } = options;
    const { lookups } = cache.listings;
    for (const directory of directories.filter((each) => !pending.includes(each))) {
      for (const each of [lookups.of(directory), ...(lookups.in(directory)?.values() ?? [])]) {
        if (each === undefined || !cache.lookedUpName(each.parent, each.name)) continue;
        const { parent, name, inode, lease } = each;
        if (lease !== directory) this.answers++;
        const actual = edgeOf(committed, parent, name)?.child;
        require(inode === actual, () => `stale name ${parent}/${name}: ${inode}, not ${actual}`);
        const writer = leasesOn(committed, directory).find(({ isExclusive }) => isExclusive);
        const isAlone = writer === undefined || writer.session === session.current;
        require(isAlone, () => `${parent}/${name} is cached beside an exclusive lease`);
        const status = pending.includes(inode) ? undefined : cache.lookedUp(inode)?.status;
        const { mode, nlink } = inodeOf(committed, inode)!;
        const isCurrent = status === undefined || (status.mode === mode && status.nlink === nlink);
        require(isCurrent, () => `stale attributes of ${parent}/${name}`);
      }
    }
  }
}

/** Adds trees of two directories with files to the initial state, and returns those directories. */
function loadTrees({ metastore }: Master): InodeId[][] {
  const load = (parent: InodeId, children: readonly string[], kind: "file" | "directory") => {
    const entries = children.map((name) => entryOf(name, { kind, mode: 0o755 }));
    const time = { clusterTimeMs: 0, wallTime: { sec: 1_700_000_000, nsec: 0 } };
    applyEntry(metastore, 0, { ...time, requests: [requestOf([pageOf(parent, entries)])] });
    return children.map((name) => edgeOf(metastore, parent, name)!.child);
  };
  const topNames = Array.from({ length: treeCount }, (_, i) => `top${i}`);
  const trees = load(rootInodeId, topNames, "directory").map((top) =>
    load(top, [`x${top}`, `y${top}`], "directory"),
  );
  for (const directory of trees.flat()) load(directory, names, "file");
  void metastore.flush();
  return trees;
}
