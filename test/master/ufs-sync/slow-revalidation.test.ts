import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { SlowRevalidation } from "../../../src/master/ufs-sync/slow-revalidation.ts";
import { noPolicy } from "../../../src/rpc/protocol/path-policy.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { entryOf, pageOf } from "../state/machine-fixture.ts";
import { ObservedMachine } from "../support/leader-fixture.ts";

describe("The warning about slow revalidation", () => {
  let machine: ObservedMachine;
  let clock: ManualClock;
  let slow: SlowRevalidation;

  beforeEach(() => {
    [machine, clock] = [ObservedMachine.start(), new ManualClock()];
    const store = { uri: "s3://b", readOnly: false, options: {} };
    machine.done({ kind: "mount", parent: rootInodeId, name: "my data", ...store });
    machine.done(pageOf(machine.at("/my data").id, [entryOf("secret", { kind: "directory" })]));
    slow = new SlowRevalidation({ reader: machine.state, clock, syncIntervalMs: 60_000 });
  });

  function read({ waitMs = 100, otherMs = 10, readers = 1 } = {}) {
    for (let i = 0; i < 200; i++) {
      const startMs = clock.monotonicMs();
      clock.advance(waitMs);
      for (let j = 0; j < readers; j++) slow.noteWait(machine.at("/my data/secret"), startMs);
      clock.advance(otherMs);
    }
    return slow.problems();
  }
  function setIntervalOf(path: string, syncIntervalMs: number): void {
    const policy = { ...noPolicy, syncIntervalMs };
    machine.done({ kind: "setPathPolicy", inode: machine.at(path).id, policy });
  }

  it("names the mount in each command, and ends some time after the waits", () => {
    assert.match(
      read()[0]!.hint,
      /'\/my data' --sync-interval 1h.*notifications.*'\/my data' --immutable/,
    );
    clock.advance(120_001);
    assert.deepEqual(slow.problems(), []);
  });

  it("is absent if readers mostly do other work, or wait only a few times", () => {
    assert.deepEqual(read({ otherMs: 150, readers: 8 }), []);
    assert.deepEqual(read({ waitMs: 4000 }), []);
  });

  it("ends when the interval changes, and is absent if there is none", () => {
    read();
    setIntervalOf("/my data", -1);
    assert.deepEqual([slow.problems(), read()], [[], []]);
  });

  it("names a directory with its own interval only in the examples, which users do not see", () => {
    setIntervalOf("/my data/secret", 0);
    const { message, hint, examples } = read()[0]!;
    assert.doesNotMatch(message + hint, /secret/);
    assert.equal(examples[0]!.path, "/my data/secret");
  });
});
