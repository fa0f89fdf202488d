import assert from "node:assert/strict";
import { maxInputFiles } from "../../../../src/rpc/protocol/lineage/inputs.ts";
import { World } from "./world.ts";

describe("a directory of 100,000 files", () => {
  let world: World;
  before(() => (world = new World()));
  after(() => world.close());

  it("is published, read, compared, replaced and released in bounded commands [slow]", async function () {
    this.timeout(600_000);
    const { machine } = world;
    machine.isChecked = false;
    const names = Array.from({ length: maxInputFiles }, (_, i) => [`f${i}`, "1"] as const);
    const producer = world.record([], "/parts");
    world.beforeCommand = () => assert.equal(machine.at("/parts").childCount, 0);
    await world.run(producer, Object.fromEntries(names));
    world.beforeCommand = () => undefined;
    assert.equal(machine.at("/parts").childCount, 100_000);

    const reader = world.record(["/parts"], "/sum");
    await world.run(reader);
    assert.equal((await world.expand(reader)).length, 100_000);
    assert.deepEqual(await world.changes(reader), []);
    const greedy = world.record(["/parts", "/sum"], "/more");
    await assert.rejects(world.expand(greedy), { code: "TooLarge", message: /100000 files/ });

    const first = machine.at("/parts/f0").id;
    await world.run(world.record([], "/parts", { replaces: producer }));
    assert.equal(machine.at("/parts").childCount, 1);
    machine.done({ kind: "unlink", held: false, ...world.place("/sum/part") });
    world.done({ kind: "deleteLineage", lineage: reader });
    await world.expander.sweep();
    assert.deepEqual(machine.state.entries("input"), []);
    assert.equal(machine.inode(first).lineage?.readers, undefined);
    assert.ok(world.maxRows < 20_000, `one command used ${world.maxRows} rows`);
  });
});
