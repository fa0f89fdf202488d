import assert from "node:assert/strict";
import { CreditPool } from "../../../src/blocks/flow-control/credit.ts";
import { type PlannedRead, ReadWindow } from "../../../src/blocks/flow-control/read-window.ts";
import { sleep } from "../../../src/lib/clock.ts";

const MiB = 1024 * 1024;
const [hung, healthy] = [{}, {}];

function newWindow() {
  const [window, pool] = [new ReadWindow(100), new CreditPool()];
  return async (link: object, length: number, more: Partial<PlannedRead> = {}) => {
    const share = await pool.open({ waitMs: 0 });
    const credit = window.open(link, share, { length, mayMiss: false, ...more });
    return { credit, take: () => credit.take(length, (offered) => offered) };
  };
}

describe("a read window that is full of unanswered reads", () => {
  it("starts waiting parts although other reads keep arriving", async () => {
    const open = newWindow();
    for (let i = 0; i < 2; i++) (await open(hung, 4 * MiB)).take();
    const turn = (await open(hung, MiB)).credit.turn!.then(() => true);
    const { credit, take } = await open(healthy, 1024 * MiB);
    let rounds = 0;
    do {
      assert.ok(++rounds < 50);
      const bytes = take();
      credit.arrived(bytes, { isMiss: false });
      credit.give(bytes);
    } while ((await Promise.race([turn, sleep(10)])) !== true);
  });

  it("starts an urgent part at once", async () => {
    const open = newWindow();
    for (let i = 0; i < 2; i++) (await open(hung, 4 * MiB)).take();
    assert.equal((await open(healthy, MiB, { isUrgent: true })).credit.turn, undefined);
  });

  it("keeps credit for small reads while misses wait for a UFS", async () => {
    const open = newWindow();
    for (let i = 0; i < 32; i++) (await open(hung, MiB, { mayMiss: true })).take();
    assert.equal((await open(healthy, MiB / 4, { mayMiss: true })).take(), MiB / 4);
  });
});
