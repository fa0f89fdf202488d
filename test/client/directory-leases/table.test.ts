import assert from "node:assert/strict";
import { LeaseTable } from "../../../src/client/directory-leases/table.ts";
import type { InodeId, Position } from "../../../src/lib/ids.ts";
import {
  directoryLeaseMs,
  type LeaseGrant,
  type LeaseRelease,
} from "../../../src/rpc/protocol/directory-leases.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

const directory = 7 as InodeId;
const other = 8 as InodeId;

function grantOf(id: number, fields: Partial<LeaseGrant> = {}): LeaseGrant {
  const limits = { freshForMs: undefined, createsForMs: undefined };
  return { directory, id: id as Position, index: id, mode: "exclusive", ...limits, ...fields };
}

function recallOf(id: number, keepsShared = false): LeaseRelease {
  return { directory, id: id as Position, keepsShared };
}

class SuspendableClock extends ManualClock {
  suspendedMs = 0;

  override wallMs(): number {
    return super.wallMs() + this.suspendedMs;
  }
}

describe("the lease table", () => {
  let clock: SuspendableClock;
  let table: LeaseTable;
  let sent: (readonly LeaseRelease[])[];
  let ended: InodeId[];
  let onMasters: LeaseGrant[];

  const confirm = () => table.onConfirmed(clock.monotonicMs());
  const grant = (id: number, fields?: Partial<LeaseGrant>) =>
    table.onGrant(grantOf(id, fields), clock.monotonicMs());
  const isTrusted = (inode = directory) => table.remainingMs(inode) > 0;
  async function pass(ms: number): Promise<void> {
    for (const step of [0, ms, 0]) {
      await turn();
      clock.advance(step);
    }
    await turn();
  }

  beforeEach(() => {
    clock = new SuspendableClock();
    [sent, ended, onMasters] = [[], [], []];
    table = new LeaseTable({
      clock,
      release: async (leases) => sent.push(leases),
      fetch: async () => ({ appliedIndex: 50, leases: onMasters, recalls: [] }),
      onEnded: (inode) => ended.push(inode),
    });
    confirm();
  });

  it("trusts a lease only while the feed is confirmed", () => {
    grant(1);
    assert.ok(isTrusted());
    clock.advance(directoryLeaseMs);
    assert.ok(!isTrusted());
    confirm();
    assert.ok(isTrusted());
  });

  it("releases all older leases after a user recall, even one whose grant is late", async () => {
    const [late, newer] = [9, 10] as [InodeId, InodeId];
    grant(1);
    grant(6, { directory: newer });
    table.onRecall({ ...recallOf(5), directory: other, user: 0 });
    grant(2, { directory: late });
    assert.deepEqual([directory, late, newer].map(isTrusted), [false, false, true]);
    await pass(0);
    assert.deepEqual(sent.flat(), [recallOf(1), { ...recallOf(2), directory: late }]);
  });

  it("asks for a later expiry only of a listing that is in use", async () => {
    grant(1, { freshForMs: 1000 });
    onMasters = [grantOf(1, { freshForMs: 1000 })];
    await pass(900);
    confirm();
    await turn();
    assert.equal(table.freshMs(directory), 100);
    confirm();
    clock.advance(50);
    await turn();
    assert.equal(table.freshMs(directory), 950);
  });

  it("renews all expired listings at once after a few single renewals", async () => {
    onMasters = [1, 2, 3, 4].map((id) =>
      grantOf(id, { directory: id as InodeId, freshForMs: 100 }),
    );
    for (const each of onMasters) grant(each.id, each);
    await pass(100);
    for (const each of onMasters.slice(0, 3)) grant(each.id, each);
    await turn();
    assert.equal(table.freshMs(4 as InodeId), 100);
  });

  it("never extends the sync interval", () => {
    grant(1, { freshForMs: 500, createsForMs: 200 });
    assert.ok(table.promise(directory, 1000) <= 500);
    assert.ok(!table.needsUfsCheck(directory));
    clock.advance(500);
    confirm();
    assert.deepEqual([table.freshMs(directory), table.needsUfsCheck(directory)], [0, true]);
  });

  it("answers a recall that overtook its grant, and ignores that grant", async () => {
    table.onRecall(recallOf(2));
    assert.deepEqual([grant(1), grant(2), isTrusted()], [false, false, false]);
    await pass(0);
    assert.deepEqual(sent, [[recallOf(2)]]);
    table.onRecall(recallOf(3, true));
    grant(3);
    assert.deepEqual([isTrusted(), table.remainingMs(directory, "exclusive")], [true, 0]);
  });

  it("stops using a recalled lease at once, and releases it when its promises expire", async () => {
    grant(1);
    assert.equal(table.promise(directory, 60_000), 1000);
    table.onRecall(recallOf(1));
    assert.deepEqual([isTrusted(), table.promise(directory, 1000)], [false, 0]);
    await pass(1000);
    assert.deepEqual(sent, []);
    await pass(100);
    assert.deepEqual(sent, [[recallOf(1)]]);
  });

  it("promises a directory that was recalled before only for as long as it has been quiet", () => {
    table.onRecall(recallOf(1));
    grant(2);
    clock.advance(50);
    assert.equal(table.promise(directory, 1000), 50);
    clock.advance(1000);
    assert.equal(table.promise(directory, 1000), 1000);
  });

  it("promises little to a walk that enters a directory which is due for a sync", () => {
    const promises = (count: number) =>
      Array.from({ length: count }, () => table.promiseUnlisted(directory, 1000, Infinity));
    grant(1);
    assert.deepEqual(promises(1), [1000]);
    grant(2, { freshForMs: 0 });
    assert.deepEqual(promises(5), [16, 64, 256, 1000, 1000]);
    clock.advance(2100);
    assert.deepEqual(promises(1), [16]);
  });

  it("waits for the hooks before a downgrade", async () => {
    let finish = () => {};
    table.beforeRelease(() => new Promise((resolve) => (finish = resolve)));
    grant(1);
    table.onRecall(recallOf(1, true));
    await pass(100);
    assert.deepEqual(sent, []);
    finish();
    await pass(0);
    assert.deepEqual([sent, ended], [[[recallOf(1, true)]], []]);
  });

  it("trusts only the leases that the masters report after a gap", async () => {
    grant(1);
    table.onGap(40);
    grant(2, { directory: other });
    onMasters = [grantOf(1, { index: 50 })];
    confirm();
    assert.deepEqual([isTrusted(), isTrusted(other)], [false, false]);
    await pass(0);
    assert.deepEqual([isTrusted(), isTrusted(other), ended], [true, false, [other]]);
  });

  it("keeps the cache over a new grant only if the old lease was still trusted", () => {
    grant(1);
    grant(2);
    assert.deepEqual(ended, []);
    clock.advance(directoryLeaseMs);
    grant(3);
    assert.deepEqual(ended, [directory]);
  });

  it("ignores confirmations that were requested before a suspend", () => {
    grant(1, { freshForMs: 60_000 });
    const requestedAtMs = clock.monotonicMs();
    clock.advance(1);
    clock.suspendedMs = 100_000;
    table.onConfirmed(requestedAtMs);
    assert.ok(!isTrusted());
    confirm();
    assert.deepEqual([isTrusted(), table.freshMs(directory)], [true, 0]);
  });

  it("releases idle leases in one command", async () => {
    for (const id of [7, 8, 9]) grant(id, { directory: id as InodeId });
    clock.advance(2000);
    assert.ok(isTrusted());
    table.releaseIdle(1000);
    await pass(0);
    assert.deepEqual([sent.length, ended], [1, [8, 9]]);
  });
});
