import assert from "node:assert/strict";
import { Account, paidTreePages, prices } from "../../../src/master/ufs-sync/prices.ts";

describe("The account of a listing", () => {
  it("charges a payer once until it expires", () => {
    const account = new Account();
    for (const name of ["a", "b", "a"]) account.expire(0, 10).charge(1, name);
    assert.equal(account.balance, 2);
    assert.equal(account.expire(11, 20).charge(1, "a").balance, 1);
  });

  it("expires with its first charge, however recent the last one is", () => {
    const account = new Account().expire(0, 10).charge(1).expire(0, 50).charge(1);
    assert.ok(account.expire(10, 60).covers(2));
    assert.ok(!account.expire(11, 60).covers(1));
  });

  it("has paid for all pages of a tree whose price it covers", () => {
    for (let names = 100; names <= 20_000; names += 100) {
      const price = prices.treeLoad({ names, markers: 0, unloadedDirectories: 100 });
      if (names > 16_000) assert.equal(price, Infinity);
      else assert.ok(paidTreePages(new Account().charge(price)) >= names / 1000, `${names} names`);
    }
  });
});
