import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import fc from "fast-check";
import { PassingMap } from "../../../src/lib/collections/passing-map.ts";

/** Lets 40 MB of values pass through an old map, sixteen at a time; prints the bytes that the old generation has grown by. */
const passing = `
  import { getHeapSpaceStatistics } from "node:v8";
  import { PassingMap } from ${JSON.stringify(new URL("../../../src/lib/collections/passing-map.ts", import.meta.url).href)};
  const old = () => getHeapSpaceStatistics().find((each) => each.space_name === "old_space").space_used_size;
  const map = new PassingMap();
  gc(), gc();
  const before = old();
  for (let id = 0; id < 5000; id++) {
    map.set(id, new Array(1000).fill(id));
    map.delete(id - 16);
    if (id % 500 === 0) gc({ type: "minor" });
  }
  console.log(old() - before);`;

describe("a map of values that come and go", () => {
  it("holds what a Map holds, in its order", () => {
    const kind = fc.constantFrom("set", "set", "set", "delete", "delete", "clear");
    fc.assert(
      fc.property(fc.array(fc.tuple(kind, fc.nat(8), fc.nat())), (steps) => {
        const [map, model] = [new PassingMap<number, number>(), new Map<number, number>()];
        for (const [kind, key, value] of steps) {
          for (const each of [map, model]) {
            if (kind === "set") each.set(key, value);
            else if (kind === "delete") each.delete(key);
            else each.clear();
          }
          const [seen, wanted] = [map, model].map((each) => [
            ...[each.size, each.has(key), each.get(key)],
            ...[[...each.entries()], [...each.values()]],
          ]);
          assert.deepEqual(seen, wanted);
        }
      }),
    );
  });

  it("lets what was deleted die young", function () {
    this.timeout(30_000);
    const flags = ["--expose-gc", "--no-allocation-site-pretenuring", "--min-semi-space-size=8"];
    const args = [...flags, "--import=tsx", "--input-type=module", "--eval", passing];
    const grown = Number(execFileSync(process.execPath, args, { encoding: "utf8" }));
    assert.ok(grown < 2_000_000, `${String(grown)} bytes got old`);
  });
});
