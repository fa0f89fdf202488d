import assert from "node:assert/strict";
import { spread } from "../../src/rpc/failure-domains.ts";

/** Parses `zone/host`, or only `host`. */
function at(name: string) {
  const [host, zone] = name.split("/").reverse();
  return { name, host: host!, zone };
}

function picked(candidates: string, count: number, holders = ""): string {
  const options = { holders: holders === "" ? [] : holders.split(" ").map(at) };
  const chosen = spread(candidates.split(" ").map(at), count, options);
  return chosen.map(({ name }) => name).join(" ");
}

describe("spreading replicas", () => {
  it("uses every zone before it uses one twice, and then other hosts", () => {
    assert.equal(picked("a/1 a/1 a/2 b/3 b/3 b/4", 2), "a/1 b/3");
    assert.equal(picked("a/1 a/1 a/2 b/3 b/3 b/4", 4), "a/1 b/3 a/2 b/4");
  });

  it("counts the replicas that exist", () => {
    assert.equal(picked("a/2 b/3 c/4", 1, "a/1 b/5"), "c/4");
  });

  it("takes what there is", () => {
    assert.equal(picked("a/1 a/2", 3), "a/1 a/2");
  });

  it("uses only hosts for workers without a zone", () => {
    assert.equal(picked("1 1 2", 2), "1 2");
    assert.equal(picked("1 a/2", 1, "a/1"), "a/2");
    assert.equal(picked("a/2 3", 1, "a/1"), "3");
  });

  it("ranks below zones and above hosts", () => {
    const rank = ({ host }: { host: string }) => Number(host);
    const first = (names: string[]) => spread(names.map(at), 1, { holders: [at("a/1")], rank })[0];
    assert.equal(first(["a/2", "a/1"])?.name, "a/1");
    assert.equal(first(["a/1", "b/9"])?.name, "b/9");
  });
});
