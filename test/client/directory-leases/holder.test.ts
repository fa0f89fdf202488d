import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import { DirectoryLeases } from "../../../src/client/inodes/directory-leases.ts";
import { LeaseHolder } from "../../../src/client/directory-leases/holder.ts";
import { MetadataCache } from "../../../src/client/metadata/cache.ts";
import { type InodeId, positionOf, type SessionId } from "../../../src/lib/ids.ts";
import type { ClientCommand } from "../../../src/rpc/protocol/client-commands.ts";
import type { LeaseGrant } from "../../../src/rpc/protocol/directory-leases.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";
import { statusOfFile } from "../../fuse/status.ts";
import { ManualClock } from "../../support/manual-clock.ts";

describe("a directory that its lease holder has created", () => {
  const [session, directory] = [1 as SessionId, 2 as InodeId];
  const unused = () => assert.fail("expected no request");
  let clock: ManualClock;
  let released: InodeId[];
  let cache: MetadataCache;
  let holder: LeaseHolder;
  let leases: DirectoryLeases;

  beforeEach(() => start(100_000));

  function start(capacity: number): void {
    clock = new ManualClock();
    released = [];
    const mutate = async ([command]: readonly ClientCommand[]) => {
      assert.ok(command?.kind === "releaseDirectories");
      released.push(...command.leases.flatMap((each) => (each.keepsShared ? [] : each.directory)));
      return {} as never;
    };
    cache = new MetadataCache(clock);
    const parts = {
      cache,
      clock,
      masters: { call: unused },
      session: { current: session, mutate },
    };
    holder = new LeaseHolder({ ...parts, capacity });
    holder.onConfirmed(clock.monotonicMs());
    const config = { client: { prefetchBytes: 0 } };
    leases = new DirectoryLeases({ ...parts, config } as never, holder, { identity: "superuser" });
  }

  /** Delivers the response to a create. The inode id is also its name and its log index. */
  function created(parent: number, status: FileStatus, leases: LeaseGrant[] = []): void {
    const index = status.inode;
    const command = { kind: "create", parent, name: `${index}`, exclusive: true } as ClientCommand;
    const results = [{ ok: true, status }] as const;
    holder.onResponse(
      { session, sequence: index, acknowledgedBelow: 0, commands: [command] },
      {
        index,
        position: positionOf(index, 0),
        requestedAtMs: clock.monotonicMs(),
        results,
        leases,
      },
    );
  }

  function mkdir(inode = directory, freshForMs?: number): void {
    const grant = {
      freshForMs,
      directory: inode,
      id: positionOf(inode, 0),
      index: Number(inode),
      mode: "exclusive",
    };
    created(1, { ...statusOfFile(inode), kind: "directory" }, [grant as LeaseGrant]);
  }

  it("is not taken for empty if a create in it has overtaken the mkdir's response", () => {
    created(directory, statusOfFile(3));
    mkdir();
    assert.notEqual(leases.child(directory, "3"), "absent");
  });

  function pass(ms: number): void {
    clock.advance(ms);
    for (const each of [cache, holder]) each.onConfirmed(clock.monotonicMs());
  }

  it("has its names and attributes cached only under the lease", () => {
    const file = statusOfFile(3);
    const cached = () => [cache.name(directory, "3"), cache.status(file.inode)?.inode];
    mkdir();
    created(directory, file);
    cache.putLookup(directory, "3", file, { index: 3, requestedAtMs: clock.monotonicMs() });
    assert.deepEqual(cached(), [3, 3]);
    holder.table.releaseIdle(0);
    assert.deepEqual(cached(), [undefined, undefined]);
  });

  it("keeps no name in the kernel once it is due for a sync", () => {
    const link: FileStatus = { ...statusOfFile(3), kind: "symlink" };
    mkdir(directory, 500);
    created(directory, link);
    assert.equal(leases.paths.keepName(directory, "3", link, 1000), 470);
    pass(500);
    assert.equal(leases.paths.keepName(directory, "3", link, 1000), 0);
  });

  it("keeps a single lookup in the kernel no longer than in the client's cache", () => {
    const link: FileStatus = { ...statusOfFile(3), kind: "symlink" };
    const kept = () => [
      leases.paths.keepName(directory, "3", link, 1000),
      leases.keepUnchanged(link, 1000),
    ];
    cache.onLive(true, 0);
    mkdir();
    holder.listings.drop(directory);
    cache.putLookup(directory, "3", link, { index: 3, requestedAtMs: clock.monotonicMs() });
    assert.deepEqual(kept(), [1000, 1000]);
    pass(9900);
    assert.deepEqual(kept(), [70, 70]);
  });

  for (const [capacity, isEvicted] of [
    [21, true],
    [100, false],
  ] as const) {
    it(`is ${isEvicted ? "evicted from a full" : "kept in a roomy"} cache when idle`, async () => {
      start(capacity);
      const busy = 20 as InodeId;
      for (const parent of [directory, busy]) {
        mkdir(parent);
        for (let i = 1; i <= 10; i++) created(parent, statusOfFile(parent + i));
      }
      for (let seconds = 0; seconds < 30; seconds++) {
        assert.equal(leases.child(busy, "21"), 21);
        clock.advance(1000);
        holder.onConfirmed(clock.monotonicMs());
        await nextTurn();
      }
      assert.deepEqual(released, isEvicted ? [directory] : []);
      assert.equal(holder.listings.size, isEvicted ? 10 : 20);
      assert.equal(leases.child(directory, "3"), isEvicted ? undefined : 3);
      assert.equal(leases.status(3 as InodeId) === undefined, isEvicted);
    });
  }

  for (const [mode, seconds, isKept] of [
    ["shared", 10, false],
    ["exclusive", 10, true],
    ["exclusive", 35, false],
  ] as const) {
    it(`is ${isKept ? "exclusive" : "shared"} after ${seconds} s of ${mode} use of another`, () => {
      const busy = 20 as InodeId;
      for (const each of [directory, busy]) mkdir(each);
      for (let i = 0; i < seconds; i++) {
        assert.ok(leases.holds(busy, mode));
        clock.advance(1000);
        holder.onConfirmed(clock.monotonicMs());
      }
      assert.equal(leases.holds(directory, "exclusive"), isKept);
    });
  }

  it("is rarely sorted when it is large and each new file is read back", async () => {
    mkdir();
    let sorts = 0;
    for (let inode = 3; inode < 5200; inode++) {
      created(directory, { ...statusOfFile(inode), size: 1 });
      if (inode < 5000) continue;
      await leases.open(inode as InodeId, { cached: () => undefined } as never);
      if (holder.listings.of(directory)!.sorted !== undefined) sorts++;
    }
    assert.ok(sorts > 0 && sorts <= 4, `sorted ${sorts} times`);
  });
});
