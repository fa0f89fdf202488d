import assert from "node:assert/strict";
import { LeaseHolder } from "../../../src/client/directory-leases/holder.ts";
import { TreeLeases } from "../../../src/client/directory-leases/tree-leases.ts";
import { MetadataCache } from "../../../src/client/metadata/cache.ts";
import { type InodeId, positionOf, type SessionId } from "../../../src/lib/ids.ts";
import type { ClientCommand } from "../../../src/rpc/protocol/client-commands.ts";
import { type LeaseGrant, maxLeaseBatch } from "../../../src/rpc/protocol/directory-leases.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";
import { statusOfFile } from "../../fuse/status.ts";
import { ManualClock } from "../../support/manual-clock.ts";

describe("the leases ahead of a removal", () => {
  const session = 1 as SessionId;
  let clock: ManualClock;
  let holder: LeaseHolder;
  let trees: TreeLeases;
  let requested: number[];
  let granted: LeaseGrant[];

  beforeEach(() => {
    [clock, granted] = [new ManualClock(), []];
    const mutate = async ([command]: readonly ClientCommand[]) => {
      if (command?.kind === "acquireDirectories") requested.push(...command.inodes);
      return { leases: granted } as never;
    };
    const parts = {
      cache: new MetadataCache(clock),
      clock,
      masters: { call: () => assert.fail("expected no request") },
      session: { current: session, mutate },
    };
    holder = new LeaseHolder({ ...parts, capacity: 100_000 });
    holder.onConfirmed(clock.monotonicMs());
    trees = new TreeLeases(parts as never, holder);
  });

  const sharedLease = (directory: number) =>
    ({ directory, id: positionOf(directory, 0), index: directory, mode: "shared" }) as LeaseGrant;

  /** Caches a directory under a shared lease. Its inode id is also its name and its log index. */
  function mkdir(parent: number, index: number, mountPoint = false): void {
    const fields = { kind: "directory", parent, nlink: 3, mountPoint };
    const status = { ...statusOfFile(index), ...fields } as FileStatus;
    const command = { kind: "create", parent, name: `${index}`, exclusive: true } as ClientCommand;
    holder.onResponse(
      { session, sequence: index, acknowledgedBelow: 0, commands: [command] },
      {
        index,
        position: positionOf(index, 0),
        requestedAtMs: clock.monotonicMs(),
        results: [{ ok: true, status }],
        leases: [sharedLease(index)],
      },
    );
  }

  /** Caches the path 2/3/4/5/6, and a subdirectory 1N in each ancestor N of 6. */
  function makeTree(...mountPoints: number[]): void {
    for (const id of [2, 3, 4, 5, 6, 12, 13, 14, 15])
      mkdir(id < 10 ? id - 1 : id - 10, id, mountPoints.includes(id));
  }

  /** Returns the directories that the last of `count` removals in directory 6 asks for. */
  async function miss(count: number): Promise<number[]> {
    for (let i = 0; i < count; i++) {
      requested = [];
      await trees.beforeRemovalIn(6 as InodeId);
    }
    return requested;
  }

  it("reach one level higher whenever the misses double, up to three", async () => {
    makeTree();
    assert.deepEqual(await miss(1), []);
    assert.deepEqual(await miss(2), [6, 5, 15]);
    assert.deepEqual(await miss(1), [6, 5, 4, 15, 14]);
    assert.deepEqual(await miss(4), [6, 5, 4, 3, 15, 14, 13]);
    assert.deepEqual(await miss(32), [6, 5, 4, 3, 15, 14, 13]);
  });

  it("start again from none after a pause", async () => {
    makeTree();
    await miss(8);
    clock.advance(5000);
    holder.onConfirmed(clock.monotonicMs());
    assert.deepEqual([await miss(1), await miss(1)], [[], [6, 5, 15]]);
  });

  it("stay within the mount", async () => {
    makeTree(4, 15);
    assert.deepEqual(await miss(8), [6, 5, 4, 14]);
  });

  it("leave out a directory that other clients share", async () => {
    makeTree();
    granted = [sharedLease(5)];
    assert.deepEqual(await miss(3), [6, 15]);
  });

  it("fit in one command, which begins with the directory in use", async () => {
    makeTree();
    for (let i = 0; i < maxLeaseBatch; i++) mkdir(5, 100 + i);
    const inodes = await miss(2);
    assert.deepEqual([inodes[0], inodes.length], [6, maxLeaseBatch]);
  });
});
