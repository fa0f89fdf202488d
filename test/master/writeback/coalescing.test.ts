import assert from "node:assert/strict";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import { WritebackDelay } from "../../../src/master/writeback/coalescing.ts";
import { isSuperseded } from "../../../src/master/state/writeback/superseded.ts";
import { ObservedMachine } from "../support/leader-fixture.ts";
import { ManualClock } from "../../support/manual-clock.ts";

describe("coalescing of write-back", () => {
  let machine: ObservedMachine;
  let clock: ManualClock;
  let delay: WritebackDelay;
  let inode: InodeId;
  let isCrowded: boolean;

  beforeEach(() => {
    machine = ObservedMachine.start();
    clock = new ManualClock();
    isCrowded = false;
    delay = new WritebackDelay({
      reader: machine.state,
      clock,
      delayMs: 5000,
      isCrowded: () => isCrowded,
      onDue: () => undefined,
    });
    machine.onApplied = ({ events }) => delay.applied(events);
    inode = machine.create("/log").inode;
    assert.equal(upload(), 1, "a new file is not delayed");
  });

  /** Executes the queue up to a delayed operation; returns the number of uploads. */
  function upload(): number {
    let count = 0;
    for (const op of machine.pending()) {
      if (delay.isDelayed(op)) break;
      const isUpload = op.action.kind === "persist" && !isSuperseded(machine.state, op);
      machine.ufsDone(op.id, isUpload ? { fingerprint: "print" } : {});
      if (isUpload) count++;
    }
    return count;
  }
  const change = () =>
    machine.done({ kind: "truncate", inode, size: machine.inode(inode).size + 1 });
  const renameTo = (targetName: string) =>
    machine.done({
      kind: "rename",
      sourceParent: rootInodeId,
      sourceName: "log",
      targetParent: rootInodeId,
      targetName,
      noReplace: false,
    });

  it("uploads a file that keeps changing periodically, and once more when it is quiet", () => {
    const seconds: number[] = [];
    for (let second = 1; second <= 100; second++) {
      clock.advance(1000);
      if (second <= 60 || second === 90) change();
      if (upload() > 0) seconds.push(second);
    }
    assert.deepEqual(seconds, [26, 52, 65, 90]);
  });

  it("does not delay the successor of an overdue upload that was superseded", () => {
    for (let second = 1; second <= 30; second++) {
      clock.advance(1000);
      change();
    }
    assert.equal(upload(), 1);
  });

  for (const [cause, act] of Object.entries<() => void>({
    "an explicit persist": (): unknown => machine.done({ kind: "persist", inode }),
    "a flush": () => delay.flush(),
    "a rename": () => renameTo("other"),
    "cache pressure": (): unknown => (isCrowded = true),
  })) {
    it(`ends the delay at ${cause}`, () => {
      change();
      assert.equal(upload(), 0);
      act();
      assert.equal(upload(), 1);
    });
  }

  it("does not skip an upload if the empty object would be renamed over another file", () => {
    machine.create("/target");
    upload();
    change();
    renameTo("target");
    change();
    assert.equal(isSuperseded(machine.state, machine.pending()[0]!), false);
  });
});
