import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { graphOf } from "../../../src/master/lineage/graph.ts";
import { Machine } from "../state/machine-fixture.ts";

describe("The graph of recorded jobs", () => {
  const machine = Machine.make();
  const session = machine.openSession();
  const record = (inputs: readonly string[], name: string) =>
    machine.done({
      kind: "recordLineage",
      inputs: inputs.map((path) => {
        const { id: inode, version } = machine.at(path);
        return { path, inode, version };
      }),
      outputs: [{ path: `/${name}`, parent: rootInodeId, name }],
      job: { argv: ["true"], environment: {}, timeoutMs: 1000, captureStdout: false },
      uid: 0,
      gid: 0,
    }).lineage!;
  const parentsIn = async (options: Parameters<typeof graphOf>[1]) =>
    (await graphOf(machine.state, options, "admin")).map(({ id, parents }) => [id, parents]);

  // /in → a → b → d, a → c → d, /in → alone
  const { inode: input } = machine.write("/in", 10, {
    holders: [machine.worker("one")],
    session,
    writeType: "CACHE_THROUGH",
  });
  machine.settle();
  const a = record(["/in"], "a");
  const alone = record(["/in"], "alone");
  const b = record(["/a"], "b");
  const c = record(["/a", "/in"], "c");
  const d = record(["/c", "/b"], "d");

  it("contains exactly a file's ancestors and descendants", async () => {
    assert.deepEqual(await parentsIn({ inode: machine.at("/b").id }), [
      [a, []],
      [b, [a]],
      [d, [b, c]],
    ]);
    assert.deepEqual(await parentsIn({ lineage: alone }), [[alone, []]]);
    assert.deepEqual(await parentsIn({ lineage: a }), [
      [a, []],
      [b, [a]],
      [c, [a]],
      [d, [b, c]],
    ]);
  });

  it("can start from a source file", async () => {
    assert.deepEqual(
      (await parentsIn({ inode: input })).map(([id]) => id),
      [a, alone, b, c, d],
    );
  });
});
