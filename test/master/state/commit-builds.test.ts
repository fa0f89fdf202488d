import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { buildOf, dataSetsOf } from "../../../src/master/state/core/data-sets.ts";
import { clusterKey } from "../../../src/master/state/core/keys.ts";
import { cluster } from "../../../src/master/state/core/model.ts";
import { clusterOf } from "../../../src/master/state/core/queries.ts";
import { workKey } from "../../../src/rpc/protocol/data-sets.ts";
import { Machine } from "./machine-fixture.ts";

describe("a data set of commits", () => {
  const place = { kind: "mount", parent: rootInodeId, name: "model", options: {} } as const;
  const mount = { ...place, uri: "hf://acme/tiny", readOnly: true, immutable: true } as const;
  let machine: Machine;
  const dataSet = () => dataSetsOf(machine.state)[0]!;
  const build = () => buildOf(machine.state, dataSet())!;

  /** Ends the running build, as if the branch were at this commit. */
  function finish(commit: string): void {
    const empty = { parts: [], rest: [], skipped: 0, hasPrivate: false };
    for (const found of [{ commit }, {}]) {
      const work = { mount: dataSet().id, build: build().id, work: workKey(build().pending[0]!) };
      machine.done({ kind: "addIndexPart", ...work, ...empty, ...found });
    }
  }

  beforeEach(() => void (machine = Machine.make()));

  it("gets a generation for each commit, and repairs one from its own commit", () => {
    machine.done(mount);
    for (const commit of ["a", "a", "b"]) {
      machine.done({ kind: "syncDataSet", mount: dataSet().id, source: undefined, listsAll: true });
      finish(commit);
    }
    const { id, index } = dataSet();
    assert.deepEqual(
      index.generations.map(({ commit }) => commit),
      ["a", "b"],
    );
    const { revision } = index.generations[0]!;
    machine.done({ kind: "markIndexDamaged", mount: id, revision, reason: "a checksum is wrong" });
    assert.deepEqual(build().pending, [{ kind: "commit", id: "a", after: undefined }]);
    finish("a");
    assert.equal(dataSet().index.generations[0]!.damage, undefined);
  });

  it("is the only way to mount a repository", () => {
    const layer = { uri: mount.uri, readOnly: true, options: {} };
    const layers = [
      { ...layer, name: "a" },
      { ...layer, name: "b" },
    ];
    assert.match(machine.refused("InvalidArgument", { ...mount, layers }), /cannot be a layer/);
    assert.match(machine.refused("InvalidArgument", { ...mount, immutable: false }), /always/);
  });

  it("is refused at cluster version 17, in the words of that release", () => {
    machine.state.write(cluster, clusterKey, { ...clusterOf(machine.state)!, version: 17 });
    assert.equal(
      machine.refused("InvalidArgument", mount),
      'the scheme "hf" is not supported, expected file:///DIRECTORY, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX, http(s)://HOST/PATH or (s)webhdfs://HOST:PORT/PATH',
    );
  });
});
