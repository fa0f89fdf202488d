/** Tests how the state machine host applies committed Raft entries. */
import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { MachineHost } from "../../../src/master/runtime/machine-host.ts";
import type { Entry, Term } from "../../../src/raft/types.ts";
import { MemoryMetastore } from "../../support/fakes/memory-metastore.ts";
import { bootstrapCommand, createCommand } from "../state/machine-fixture.ts";
import { commandEntry, entryOf } from "../support/log-entries.ts";
import { assert as invariant } from "../../../src/lib/assert.ts";
import { failedAssertionsOf } from "../../support/assertions.ts";

function hostOf(metastore = new MemoryMetastore()): {
  host: MachineHost;
  metastore: MemoryMetastore;
} {
  const ignore = (): void => undefined;
  return {
    metastore,
    host: new MachineHost({ metastore, onApplied: ignore, onInstalled: ignore }),
  };
}

function configurationOf(host: MachineHost): [number, ...number[]] | undefined {
  const found = host.configuration();
  return found === undefined ? undefined : [found.index, ...found.payload];
}

describe("the state machine's host", () => {
  it("refuses the requests of a skipped entry, but not those of another term's", async () => {
    const outcomes: unknown[] = [];
    const host = new MachineHost({
      metastore: new MemoryMetastore(),
      onApplied: ({ applied }) =>
        outcomes.push(...applied!.results.flat().map((each) => each.ok || each.detail)),
      onInstalled: () => undefined,
      skipped: [
        { index: 1, term: 99 },
        { index: 2, term: commandEntry(2, bootstrapCommand).term },
      ],
    });
    await host.apply([
      commandEntry(1, bootstrapCommand),
      commandEntry(2, createCommand(rootInodeId, "f")),
    ]);
    assert.deepEqual(outcomes, [true, "an operator has skipped log entry 2"]);
  });

  it("names the entry that fails an assertion, so that an operator can skip it", async () => {
    const { host, metastore } = hostOf();
    metastore.write = () => invariant(false, "it is broken");
    const failed = await failedAssertionsOf(async () => {
      await assert.rejects(host.apply([commandEntry(1, bootstrapCommand)]), {
        message: /log entry 1 of term .*it is broken.*weir journal skip/,
      });
      assert.throws(() => invariant(false, "afterwards"));
    });
    assert.deepEqual(failed, ["assertion failed: afterwards"]);
  });

  describe("with speculative execution", () => {
    const create = (index: number, name: string) =>
      commandEntry(index, createCommand(rootInodeId, name));

    /** Returns a host that has applied the first entry, and the hash after `entries` without it. */
    async function prepare(...entries: Entry[]) {
      const [tested, plain] = [hostOf(), hostOf()];
      await tested.host.apply([commandEntry(1, bootstrapCommand)]);
      await plain.host.apply([commandEntry(1, bootstrapCommand), ...entries]);
      return { ...tested, expected: plain.metastore.hash() };
    }

    it("changes nothing before the commit, and reads nothing after it", async () => {
      const { host, metastore, expected } = await prepare(create(2, "f"));
      const before = metastore.hash();
      host.speculate(create(2, "f"));
      assert.equal(metastore.hash(), before);
      metastore.read = () => assert.fail("executed again");
      await host.apply([create(2, "f")]);
      assert.equal(metastore.hash(), expected);
    });

    it("drops the outcome of an entry that another leader replaces", async () => {
      const replacement = { ...create(2, "g"), term: 99 as Term };
      const { host, metastore, expected } = await prepare(replacement);
      host.speculate(create(2, "f"));
      await host.apply([replacement]);
      assert.equal(metastore.hash(), expected);
    });

    it("executes an entry only after its predecessor", async () => {
      const entries = [create(2, "f"), create(3, "f")];
      const { host, metastore, expected } = await prepare(...entries);
      for (const entry of entries) host.speculate(entry);
      await host.apply(entries);
      assert.equal(metastore.hash(), expected);
    });

    it("reports a failure only once the entry is committed", async () => {
      const { host, metastore } = await prepare();
      metastore.read = () => assert.fail("it is broken");
      host.speculate(create(2, "f"));
      await assert.rejects(host.apply([create(2, "f")]), /log entry 2 .*it is broken/);
    });
  });

  it("keeps the last committed configuration in the state, in its hash and in snapshots", async () => {
    const [first, second] = [hostOf(), hostOf()];
    const entries = [
      entryOf(1, "noop", new Uint8Array()),
      commandEntry(2, bootstrapCommand),
      entryOf(3, "configuration", new Uint8Array([1, 2, 3])),
    ];
    assert.equal(configurationOf(first.host), undefined);
    await first.host.apply(entries);
    await second.host.apply(entries);
    assert.deepEqual(configurationOf(first.host), [3, 1, 2, 3]);
    assert.equal(first.metastore.hash(), second.metastore.hash());
    const before = first.metastore.hash();
    await first.host.apply([entryOf(4, "configuration", new Uint8Array([9]))]);
    assert.notEqual(first.metastore.hash(), before);
    await first.host.apply([commandEntry(5, createCommand(rootInodeId, "f"))]);
    const snapshot = await first.host.snapshot();
    await second.host.install(snapshot.meta, snapshot.chunks());
    await snapshot.close();
    assert.deepEqual(configurationOf(second.host), [4, 9]);
    assert.deepEqual(configurationOf(hostOf(first.metastore.crash()).host), [4, 9]);
  });
});
