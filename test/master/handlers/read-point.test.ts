/** Tests that linearizable reads never see a state older than the leader's read index. */
import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { MachineHost } from "../../../src/master/runtime/machine-host.ts";
import {
  withReadBarrier,
  type MasterParts,
  readBarrier,
} from "../../../src/master/handlers/context.ts";
import type { Index } from "../../../src/raft/types.ts";
import type { CallContext } from "../../../src/rpc/tcp/calls.ts";
import { MemoryMetastore } from "../../support/fakes/memory-metastore.ts";
import { bootstrapCommand, createCommand } from "../state/machine-fixture.ts";
import { commandEntry } from "../support/log-entries.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";

describe("linearizable reads on a follower", () => {
  let machine: MachineHost;
  let parts: MasterParts;
  /** Delivers the leader's read index. */
  let confirm: (index: number) => void;
  let deadline: AbortController;
  let call: CallContext;

  const clock = new ManualClock();

  beforeEach(async () => {
    const metastore = new MemoryMetastore();
    const ignore = () => undefined;
    machine = new MachineHost({ metastore, onApplied: ignore, onInstalled: ignore });
    await machine.apply([commandEntry(1, bootstrapCommand)]);
    const asked = new Promise<Index>((resolve) => {
      confirm = (index) => resolve(index as Index);
    });
    parts = {
      metastore,
      machine,
      clock,
      raft: { readIndex: () => asked },
      leadership: {
        status: { role: "follower" },
        leaderTerm: undefined,
        error: () => new WeirError("NotLeader", "no"),
      },
    } as unknown as MasterParts;
    deadline = new AbortController();
    call = { signal: deadline.signal } as unknown as CallContext;
  });

  const ways: Record<string, () => Promise<number>> = {
    readBarrier: async () => {
      await readBarrier(parts, "linearizable", call);
      return machine.appliedIndex;
    },
    withReadBarrier: async () =>
      withReadBarrier(parts, "linearizable", call, () => machine.appliedIndex),
  };
  for (const [name, read] of Object.entries(ways)) {
    it(`${name} waits until the leader's read index is applied here, and no longer`, async () => {
      let seen: number | undefined;
      const answered = read().then((index) => {
        seen = index;
      });
      await turn();
      assert.equal(seen, undefined, "before the leader has confirmed anything");
      confirm(3);
      await turn();
      await machine.apply([commandEntry(2, createCommand(rootInodeId, "a"))]);
      await turn();
      assert.equal(seen, undefined, "the state lacks entry 3");
      await machine.apply([commandEntry(3, createCommand(rootInodeId, "b"))]);
      await answered;
      assert.equal(seen, 3);
    });

    it(`${name} responds immediately if the read index is applied`, async () => {
      const answer = read();
      confirm(1);
      assert.equal(await answer, 1);
    });

    it(`${name} times out while the state lags`, async () => {
      const answer = read();
      confirm(3);
      await turn();
      deadline.abort();
      await assert.rejects(answer);
      await machine.apply([commandEntry(2, createCommand(rootInodeId, "a"))]);
    });
  }

  it("are redirected by a follower that does not catch up", async () => {
    confirm(3);
    const reads = Object.values(ways).map((read) => assert.rejects(read(), { code: "NotLeader" }));
    await turn();
    clock.advance(1000);
    await Promise.all(reads);
  });

  it("are unblocked by a snapshot only if it reaches their index", async () => {
    let seen: number | undefined;
    const answered = ways["withReadBarrier"]!().then((index) => {
      seen = index;
    });
    confirm(20);
    await turn();
    const state = await machine.snapshot();
    await machine.install({ index: 19, term: 1 }, state.chunks());
    await turn();
    assert.equal(seen, undefined);
    await machine.install({ index: 20, term: 1 }, state.chunks());
    await answered;
    assert.equal(seen, 20);
    await state.close();
  });
});
