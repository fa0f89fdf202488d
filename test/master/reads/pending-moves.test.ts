import assert from "node:assert/strict";
import { rootMountId } from "../../../src/lib/ids.ts";
import { PendingMoves } from "../../../src/master/reads/pending-moves.ts";
import { ObservedMachine } from "../support/leader-fixture.ts";

describe("PendingMoves", () => {
  /** Creates a machine with the given persisted directories and tracks its pending moves. */
  function watched(...paths: readonly string[]) {
    const machine = ObservedMachine.start();
    for (const path of paths) machine.mkdir(path);
    machine.settle();
    const watch = () => {
      const moves = new PendingMoves(machine.state);
      machine.onApplied = ({ events }) => moves.applied(events);
      return moves;
    };
    return { machine, watch };
  }

  function rename(machine: ObservedMachine, from: string, to: string): void {
    machine.done({
      kind: "rename",
      sourceParent: machine.at("/").id,
      sourceName: from,
      targetParent: machine.at("/").id,
      targetName: to,
      noReplace: false,
    });
  }

  const isMoving = (moves: PendingMoves, path: string) =>
    moves.moveOf(rootMountId, path) !== undefined;

  it("knows what was queued before it began", async () => {
    const { machine, watch } = watched("/a");
    rename(machine, "a", "b");
    const moves = watch();
    await moves.ready;
    assert.equal(isMoving(moves, "a"), true);
    assert.equal(isMoving(moves, "other"), false);
    assert.equal(moves.of(rootMountId).renamesTo("b/f").length, 1);
  });

  it("starts without reading the other queued operations [slow]", async () => {
    const { machine, watch } = watched("/a");
    for (let i = 0; i < 50; i++) machine.mkdir(`/d${String(i)}`);
    rename(machine, "a", "b");
    const iterate = machine.state.iterate.bind(machine.state);
    let rowsRead = 0;
    machine.state.iterate = async (range, limit) => {
      const page = await iterate(range, limit);
      rowsRead += page.length;
      return page;
    };
    const moves = watch();
    await moves.ready;
    assert.equal(isMoving(moves, "a"), true);
    assert.equal(rowsRead, 1);
  });

  it("tracks new moves without rereading the queue", async () => {
    const { machine, watch } = watched("/a");
    const moves = watch();
    await moves.ready;
    machine.state.iterate = () => assert.fail("the queue was read");
    rename(machine, "a", "b");
    await moves.ready;
    assert.equal(isMoving(moves, "b"), true);
    machine.settle();
    assert.equal(isMoving(moves, "b"), false);
  });

  it("reads the queue anew when the state was replaced", async () => {
    const { machine, watch } = watched("/a");
    const moves = watch();
    await moves.ready;
    // Like a snapshot install, this changes the state without notifications.
    machine.onApplied = () => undefined;
    rename(machine, "a", "b");
    assert.equal(isMoving(moves, "a"), false);
    moves.replaced();
    await moves.ready;
    assert.equal(isMoving(moves, "a"), true);
  });
});
