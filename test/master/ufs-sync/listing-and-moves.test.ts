/** Tests UFS listings that race with directory renames and removals through Weir. */
import assert from "node:assert/strict";
import { hasCode } from "../../../src/lib/errors.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { UfsObserver } from "../../../src/master/ufs-sync/observer.ts";
import { PendingMoves } from "../../../src/master/reads/pending-moves.ts";
import { entryOf, nameOf, parentOf } from "../state/machine-fixture.ts";
import { LeaderFixture, ObservedMachine } from "../support/leader-fixture.ts";
import { turn } from "../../support/manual-clock.ts";
import { syncDefaults } from "../support/sync-options.ts";
import { persistenceOf } from "../../../src/master/state/core/file-states.ts";

describe("a listing during directory renames", () => {
  let fixture: LeaderFixture;
  let machine: ObservedMachine;
  let observer: UfsObserver;
  /** Entries of each UFS directory. Subdirectory names end with a slash. */
  let store: Record<string, readonly string[]>;
  /** Paths requested from the UFS. */
  let asked: string[];
  const never = new AbortController().signal;

  beforeEach(async () => {
    machine = ObservedMachine.start({ rootLoaded: false });
    fixture = new LeaderFixture(machine);
    const moves = new PendingMoves(machine.state);
    machine.onApplied = ({ events }) => moves.applied(events);
    const { dispatcher, propose, leaderTerm, clock } = fixture;
    observer = new UfsObserver({
      reader: machine.state,
      appliedIndex: () => machine.index,
      dispatcher,
      propose,
      moveOf: (mount, path) => moves.moveOf(mount, path),
      leaderTerm,
      clock,
      clusterTimeMs: () => clock.monotonicMs(),
      ...syncDefaults,
      ahead: { directories: 0, names: 0 },
    });
    store = { "": ["a/"], a: ["x"] };
    asked = [];
    fixture.worker("lister", ({ taskId, ...task }) => {
      assert(task.kind === "listDirectory");
      asked.push(task.path);
      const entries = store[task.path]?.map((name) =>
        name.endsWith("/") ? entryOf(name.slice(0, -1), { kind: "directory" }) : entryOf(name),
      );
      return entries === undefined
        ? { kind: "failed", taskId, code: "NotFound", message: "nothing there" }
        : { kind: "listed", taskId, entries, last: true };
    });
    await observer.load(rootInodeId, never);
  });

  afterEach(() => fixture.end());

  function sync(path: string) {
    fixture.clock.advance(1);
    const now = { since: fixture.clock.monotonicMs(), waitMs: 60_000_000 };
    return observer.syncWithin(machine.at(path).id, now, never);
  }

  function move(from: string, to: string): void {
    machine.done({
      kind: "rename",
      sourceParent: machine.at(parentOf(from)).id,
      sourceName: nameOf(from),
      targetParent: machine.at(parentOf(to)).id,
      targetName: nameOf(to),
      noReplace: false,
    });
  }

  it("discovers a cache-only directory in the UFS", async () => {
    machine.mkdir("/d", { writeType: "MUST_CACHE" });
    store[""] = ["a/", "d/"];
    assert.equal((await sync("/")).counts.changed, 1);
    assert.equal(persistenceOf[machine.at("/d").writeback.kind], "persisted");
    assert.equal((await sync("/")).counts.changed, 0);
  });

  it("uses the new path after waiting for renames", async () => {
    move("/a", "/b");
    const load = observer.load(machine.at("/b").id, never);
    await turn();
    move("/b", "/c");
    store = { "": ["c/"], c: ["x"] };
    machine.settle();
    await fixture.clock.until(load);
    assert(machine.exists("/c/x"));
  });

  it("does not wait for a move below, and leaves both of its names alone", async () => {
    await sync("/a");
    move("/a", "/b");
    store[""] = ["a/", "new"];
    asked = [];
    await sync("/");
    assert.deepEqual(asked, [""]);
    assert.deepEqual(
      ["/a", "/b/x", "/new"].map((path) => machine.exists(path)),
      [false, true, true],
    );
  });

  it("reports why a blocking rename failed", async () => {
    move("/a", "/b");
    move("/b", "/c");
    move("/c", "/a");
    const op = machine.pending()[2]!.id;
    const waiting = sync("/a");
    machine.done({ kind: "ufsFailed", op, error: "no such names here", attempts: 5 });
    await assert.rejects(fixture.clock.until(waiting), (error) => {
      assert(hasCode(error, "Unavailable"));
      assert.match(error.message, /no such names here/);
      return true;
    });
    assert((await sync("/")).isDone);
  });

  it("does not wait for ever for a move", async () => {
    move("/a", "/b");
    const waiting = sync("/b");
    await turn();
    fixture.clock.advance(600_000);
    await assert.rejects(waiting, (error) => hasCode(error, "Unavailable"));
    assert.equal(machine.at("/b").loaded, false);
  });
});
