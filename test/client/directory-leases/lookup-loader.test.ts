import assert from "node:assert/strict";
import { setImmediate as settle } from "node:timers/promises";
import { DirectoryLeases } from "../../../src/client/inodes/directory-leases.ts";
import { LeaseHolder } from "../../../src/client/directory-leases/holder.ts";
import { lookUpLeased } from "../../../src/client/directory-leases/lookup-loader.ts";
import { MetadataCache } from "../../../src/client/metadata/cache.ts";
import { type InodeId, positionOf } from "../../../src/lib/ids.ts";
import type { ClientCommand } from "../../../src/rpc/protocol/client-commands.ts";
import {
  type LeaseGrant,
  maxLeasesPerSession,
} from "../../../src/rpc/protocol/directory-leases.ts";
import type { FileLayout } from "../../../src/rpc/protocol/types/layouts.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";
import { statusOfFile } from "../../fuse/status.ts";
import { ManualClock } from "../../support/manual-clock.ts";

describe("a name that is looked up under a wide lease", () => {
  const directoryOf = (id: number): FileStatus => ({ ...statusOfFile(id), kind: "directory" });
  const [top, d, f] = [directoryOf(2), directoryOf(3), statusOfFile(4)];
  const cover = { lease: top.inode, freshForMs: 60_000 };
  let clock: ManualClock;
  let cache: MetadataCache;
  let holder: LeaseHolder;

  beforeEach(() => {
    clock = new ManualClock();
    cache = new MetadataCache(clock);
    holder = new LeaseHolder({ cache, clock, capacity: 100, session: {} } as never);
    holder.onLive(true);
    pass(0);
    grant(5);
  });

  function pass(ms: number): void {
    clock.advance(ms);
    holder.onConfirmed(clock.monotonicMs());
  }

  function grant(index: number): void {
    const lease = { directory: top.inode, id: positionOf(index, 0), index, mode: "shared" };
    holder.table.onGrant(lease as LeaseGrant, clock.monotonicMs());
  }

  /** Looks up `d/f` or `d` at log index 10. `meanwhile` runs before the response arrives. */
  function lookUp(name: "d" | "f", meanwhile = () => {}) {
    const [parentStatus, status] = name === "d" ? [top, d] : [d, f];
    const place = { parent: parentStatus.inode, name };
    return lookUpLeased(holder, place, clock.monotonicMs(), async (asked) => {
      meanwhile();
      const parentLink = name === "f" ? { parent: top.inode, name: "d", cover } : undefined;
      const renewed = asked!.expired.map((each) => ({ name: each, cover }));
      return { appliedIndex: 10, status, cover: { own: cover, parentStatus, parentLink, renewed } };
    });
  }

  const cached = () => [cache.name(d.inode, "f"), cache.status(f.inode)?.inode];
  const own = (command: object, status?: FileStatus) => () =>
    holder.ownChanges.onResult(command as ClientCommand, { ok: true, status }, positionOf(11, 0));

  it("expires with its sync interval, and is renewed by the lookup of its directory", async () => {
    await lookUp("f");
    pass(59_999);
    assert.deepEqual(cached(), [4, 4]);
    pass(1);
    assert.deepEqual(cached(), [undefined, undefined]);
    await lookUp("d");
    assert.deepEqual(cached(), [4, 4]);
  });

  it("is cached although the lease is acquired again, or a sibling is removed", async () => {
    await lookUp("f", () => grant(11));
    own({ kind: "unlink", parent: d.inode, name: "g" })();
    assert.deepEqual(cached(), [4, 4]);
    assert.equal(cache.status(d.inode), undefined);
  });

  it("is opened at the masters once it is immutable, whatever an earlier layout says", async () => {
    const status = { ...f, size: 2 ** 26 };
    const segments = [{ fileOffset: 0, length: status.size, block: { writeId: 1 } }];
    const earlier = { status, segments, ufs: { writeId: 1 } } as unknown as FileLayout;
    const leases = new DirectoryLeases({ cache } as never, holder, { identity: "superuser" });
    const open = () => leases.open(f.inode, { cached: () => earlier } as never);
    await lookUp("f");
    cache.putStatus(status, { index: 10, requestedAtMs: 0 });
    assert.equal((await open())?.size, status.size);
    const value = { ...earlier, status: { ...status, isImmutable: true } };
    Object.defineProperty(cache.lookedUp(f.inode), "layout", { value });
    assert.equal(await open(), undefined);
  });

  function grantedPaths() {
    const call = async (_: unknown, request: object) => ({
      lease: { ...request, id: positionOf(6, 0), index: 6, mode: "shared" },
    });
    const options = {
      cache,
      clock,
      masters: { call },
      session: { ensure() {} },
      config: { client: {} },
    };
    return new DirectoryLeases(options as never, holder, { identity: "superuser" }).paths;
  }

  it("gets its lease with the first file of each further `ab` in ab/cd/file", async () => {
    const paths = grantedPaths();
    const branches = [100, 101, 102, 103, 104].map(directoryOf);
    for (const branch of branches) {
      cache.putStatus({ ...branch, parent: top.inode }, cache.mark());
      paths.onMiss({ ...directoryOf(branch.inode + 100), parent: branch.inode, loaded: false });
    }
    await settle();
    const areWide = branches.map(({ inode }) => holder.table.is(inode, "isWide"));
    assert.deepEqual(areWide, [false, false, false, true, true]);
  });

  it("leaves leases for listings and writes in a tree like abc/def/file", async () => {
    const paths = grantedPaths();
    for (let i = 0; i < 4 * maxLeasesPerSession; i++) {
      const parent = (100 + Math.floor(i / 4)) as InodeId;
      paths.onMiss({ ...directoryOf(10_000 + i), parent, loaded: false });
    }
    await settle();
    assert.equal(holder.table.size, 3072);
    assert.ok(holder.mayLoad(undefined, 0));
  });

  const move = { sourceParent: top.inode, sourceName: "d", targetParent: 9 as InodeId };
  const endings: Record<string, () => void> = {
    "a silent feed": () => clock.advance(3000),
    "a gap between two leases": () => {
      holder.table.releaseIdle(0);
      grant(11);
    },
    "a new session, whose lease may not be wide": () => {
      holder.onExpired();
      grant(9);
    },
    "an own unlink": own({ kind: "unlink", parent: d.inode, name: "f" }),
    "an own write": own({ kind: "commit", inode: f.inode }, f),
    "an own move of its directory": own({ kind: "rename", ...move, targetName: "e" }, d),
    "a command with an unknown outcome": () => holder.ownChanges.discardAll(),
  };
  for (const [name, end] of Object.entries(endings)) {
    for (const isOvertaking of [false, true]) {
      it(`ends with ${name} ${isOvertaking ? "before" : "after"} its response`, async () => {
        await (isOvertaking ? lookUp("f", end) : lookUp("f").then(end));
        assert.deepEqual(cached(), [undefined, undefined]);
      });
    }
  }
});
