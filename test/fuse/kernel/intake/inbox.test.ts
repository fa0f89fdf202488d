import assert from "node:assert/strict";
import {
  arrivalsIn,
  commonCell,
  Inbox,
  newCommonCells,
} from "../../../../src/fuse/kernel/intake/inbox.ts";
import { inHeader } from "../../../../src/fuse/kernel/protocol/structures.ts";

function setUp(firstTicket = 1) {
  const common = newCommonCells();
  common[commonCell.ticket] = firstTicket;
  const [a, b] = [0, 1].map(() => Inbox.create(common, () => Buffer.alloc(64, 0xff))) as [
    Inbox,
    Inbox,
  ];
  const ready = () =>
    arrivalsIn(common, [a, b]).ready.map(({ message }) => message.readUInt32LE(inHeader.unique));
  return { a, b, ready };
}

function receive(inbox: Inbox, unique: number): void {
  inbox.buffers[0]!.fill(0).writeUInt32LE(inHeader.bytes, inHeader.length);
  inbox.buffers[0]!.writeUInt32LE(unique, inHeader.unique);
}

describe("the inboxes of a mount's readers", () => {
  for (const firstTicket of [1, 2 ** 31 - 3]) {
    it(`hold a request back while an earlier one may be in a running read, from ticket ${firstTicket}`, () => {
      const { a, b, ready } = setUp(firstTicket);
      b.beginRead();
      a.beginRead();
      receive(a, 4);
      a.endRead(0);
      assert.deepEqual(ready(), []);
      receive(b, 2);
      b.endRead(0);
      assert.deepEqual(ready(), [2, 4]);
    });
  }

  it("do not wait for a read that began later", () => {
    const { a, b, ready } = setUp();
    a.beginRead();
    receive(a, 2);
    a.endRead(0);
    b.beginRead();
    assert.deepEqual(ready(), [2]);
  });

  it("deliver the request of a reader that died before passing it on, and only once", () => {
    const { a, b, ready } = setUp();
    a.beginRead();
    b.beginRead();
    receive(a, 2);
    a.recover();
    b.recover();
    assert.deepEqual(ready(), [2]);
    a.free(0);
    a.recover();
    assert.deepEqual(ready(), []);
  });
});
