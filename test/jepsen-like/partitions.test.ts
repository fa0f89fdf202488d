import assert from "node:assert/strict";
import { type Cut, type Parties, shapes } from "../../jepsen-like/faults/partitions.ts";
import { randomOf } from "../../jepsen-like/nemesis.ts";

const masters = ["a", "b", "c", "d", "e"];
const others = ["worker", "client"];

function cuts(kind: keyof typeof shapes, parties: Parties = { masters, others }): Cut[] {
  return Array.from({ length: 50 }, (_, seed) => shapes[kind](parties, randomOf(7, seed)));
}

/** Returns the masters with a two-way link to this one, including itself. */
function companyOf(name: string, { links }: Cut): string[] {
  const isCut = (from: string, to: string) =>
    links.some((link) => link[0] === from && link[1] === to);
  return masters.filter((each) => !isCut(name, each) && !isCut(each, name));
}

describe("partitions", () => {
  it("leave the leader alone, with a majority, or with a minority, as they are named", () => {
    const sizes = (kind: keyof typeof shapes) => [
      ...new Set(cuts(kind).map((cut) => companyOf("a", cut).length)),
    ];
    assert.deepEqual(sizes("cut-leader"), [1]);
    assert.deepEqual(sizes("cut-minority"), [3]);
    assert.deepEqual(sizes("cut-majority"), [2]);
  });

  it("in a ring give each master a majority, and no two the same", () => {
    for (const cut of cuts("cut-ring")) {
      const majorities = masters.map((name) => companyOf(name, cut).join());
      assert.equal(new Set(majorities).size, 5);
      assert.ok(masters.every((name) => companyOf(name, cut).length === 3));
    }
  });

  it("with a bridge leave one of three or five masters connected to all", () => {
    for (const parties of [masters, masters.slice(0, 3)]) {
      for (const cut of cuts("cut-bridge", { masters: parties, others })) {
        const hearsAll = parties.filter((name) => companyOf(name, cut).length === 5);
        assert.equal(hearsAll.length, 1);
      }
    }
  });

  it("that are one-way cut no link in both directions", () => {
    for (const { links } of cuts("cut-one-way")) {
      assert.equal(links.length, 4);
      for (const [from, to] of links) {
        assert.ok(!links.some((link) => link[0] === to && link[1] === from));
      }
    }
  });

  it("leave clients and workers fully connected or on one side", () => {
    const reached = cuts("cut-leader").map(({ links }) =>
      masters.filter((name) => !links.some(([from, to]) => from === "client" && to === name)),
    );
    const sides = new Set(reached.map((names) => names.join("")));
    assert.deepEqual([...sides].sort(), ["a", "abcde", "bcde"]);
  });
});
