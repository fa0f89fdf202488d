/** Tests that the name filter for new directories is never wrong and never affects the state. */
import assert from "node:assert/strict";
import fc from "fast-check";
import type { InodeId } from "../../../../src/lib/ids.ts";
import { MachineHost } from "../../../../src/master/runtime/machine-host.ts";
import { NewNames } from "../../../../src/master/state/namespace/new-names.ts";
import { edgeOf } from "../../../../src/master/state/core/queries.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { MemoryMetastore } from "../../../support/fakes/memory-metastore.ts";
import { commandEntry } from "../../support/log-entries.ts";
import { bootstrapCommand, createCommand, Machine, requestOf } from "../machine-fixture.ts";

const directory = 5 as InodeId;

describe("names known to be new", () => {
  it("were never used in their directory", () => {
    const step = fc.record({
      of: fc.constantFrom(3, 4, 2 ** 33 + 3).map((id) => id as InodeId),
      name: fc.constantFrom("", "a", "b", "ab", "ba", "\xff"),
      begins: fc.boolean(),
    });
    fc.assert(
      fc.property(fc.array(step, { maxLength: 60 }), (steps) => {
        const names = new NewNames(1);
        const given = new Map<InodeId, Set<string>>();
        for (const { of, name, begins } of steps) {
          const known = given.get(of);
          // A directory id is reused only after a rollback.
          if (begins && known === undefined) {
            names.begin(of);
            given.set(of, new Set());
            continue;
          }
          const isNew = known?.has(name) === false;
          assert.equal(names.isNew(of, name), isNew);
          assert.equal(names.enter(of, name), isNew);
          assert.equal(names.isNew(of, name), false);
          known?.add(name);
        }
      }),
    );
  });

  it("are nearly always recognized among 100,000", () => {
    const names = new NewNames(2);
    names.begin(directory);
    let lost = 0;
    for (let i = 0; i < 100_000; i++) if (!names.enter(directory, `f${String(i)}`)) lost++;
    for (let i = 0; i < 100_000; i++) assert.ok(!names.isNew(directory, `f${String(i)}`));
    assert.ok(lost < 20, `${String(lost)} names fell on others`);
  });

  it("are all forgotten on overflow, except in directories that were always empty", () => {
    const names = new NewNames(3);
    const untouched = (directory + 2) as InodeId;
    names.begin(directory);
    names.begin(untouched);
    let i = 0;
    const first = 2_000_000;
    while (names.isNew(directory, "never") && i < first) names.enter(directory, `f${String(i++)}`);
    assert.ok(i > 1_000_000 && i < first, `${String(i)} names`);
    assert.ok(!names.isNew(directory, `f${String(first)}`));
    assert.ok(names.enter(untouched, "a"));
    assert.ok(!names.isNew(untouched, "a"));
    const later = (directory + 1) as InodeId;
    names.begin(later);
    assert.ok(names.isNew(later, "a"));
  });

  it("do not affect the resulting state", () => {
    const names = ["a", "b", "c"];
    const command = fc.record({
      directory: fc.nat(3),
      name: fc.constantFrom(...names),
      other: fc.constantFrom(...names),
      kind: fc.constantFrom("file", "directory", "unlink", "rmdir", "rename"),
    });
    const request = fc.record({
      atomic: fc.boolean(),
      commands: fc.array(command, { minLength: 1 }),
    });
    fc.assert(
      fc.property(fc.array(request, { maxLength: 12 }), (requests) => {
        const [remembering, forgetful] = [Machine.make(), Machine.make()];
        forgetful.newNames = undefined;
        for (const { atomic, commands } of requests) {
          const parents = remembering.state.entries("inode/").length;
          const asked = commands.map(({ directory: place, name, other, kind }): Command => {
            // Mix existing ids, ids that this request creates, and ids that never exist.
            const parent = (place === 0 ? 1 : 1 + ((place * 7) % (parents + 3))) as InodeId;
            if (kind === "file" || kind === "directory") {
              return createCommand(parent, name, { fileKind: kind, writeType: "MUST_CACHE" });
            }
            if (kind === "unlink") return { kind, parent, name, held: false };
            if (kind === "rmdir") return { kind, parent, name };
            return {
              kind,
              sourceParent: parent,
              sourceName: name,
              targetParent: parent,
              targetName: other,
              noReplace: place === 1,
            };
          });
          const results = [remembering, forgetful].map(
            (machine) => machine.apply(requestOf(asked, { atomic })).results,
          );
          assert.deepEqual(results[0], results[1]);
          assert.equal(remembering.state.hash(), forgetful.state.hash());
        }
      }),
    );
  });

  it("are discarded after a snapshot install", async () => {
    const ignore = (): void => undefined;
    const hostOf = (metastore: MemoryMetastore) =>
      new MachineHost({ metastore, onApplied: ignore, onInstalled: ignore });
    const [ahead, behind] = [new MemoryMetastore(), new MemoryMetastore()];
    const [aheadHost, behindHost] = [hostOf(ahead), hostOf(behind)];
    const made = commandEntry(2, createCommand(1 as InodeId, "d", { fileKind: "directory" }));
    const page = { directory: 1 as InodeId, entries: [], listedAtIndex: 0, last: true };
    const loaded = commandEntry(1, bootstrapCommand, { kind: "loadPage", ...page });
    await aheadHost.apply([loaded, made]);
    await behindHost.apply([loaded, made]);
    const parent = edgeOf(ahead, 1 as InodeId, "d")!.child;
    const named = commandEntry(3, createCommand(parent, "f"));
    await aheadHost.apply([named]);
    const snapshot = await aheadHost.snapshot();
    await behindHost.install(snapshot.meta, snapshot.chunks());
    await snapshot.close();
    const again = commandEntry(4, createCommand(parent, "f"));
    await aheadHost.apply([again]);
    await behindHost.apply([again]);
    assert.equal(behind.hash(), ahead.hash());
    assert.equal(edgeOf(behind, parent, "f")!.child, edgeOf(ahead, parent, "f")!.child);
  });
});
