import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { UfsObserver } from "../../../src/master/ufs-sync/observer.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { entryOf } from "../state/machine-fixture.ts";
import { LeaderFixture, ObservedMachine } from "../support/leader-fixture.ts";
import { syncDefaults } from "../support/sync-options.ts";

describe("Lookups in sibling directories of a bucket", () => {
  const never = new AbortController().signal;
  const siblings = Array.from({ length: 30 }, (_, i) => `d${10 + i}`);
  let fixture: LeaderFixture;

  afterEach(() => fixture.end());

  /** Looks up a file in `used` directories, and enough in the first to have it listed. */
  async function lookUp(shape: { used: number; files: number; hasMarker?: boolean }) {
    const { used, files, hasMarker } = shape;
    /** The listed directories, with `*` for a tree. */
    const listed: string[] = [];
    const entriesAt = (path: string) =>
      path === ""
        ? siblings.map((name) => entryOf(name, { kind: "directory" }))
        : Array.from({ length: files }, (_, i) => entryOf(`f${100 + i}`));
    async function list(task: Task): Promise<TaskResult> {
      const { taskId } = task;
      if (task.kind === "listDirectory") {
        if (task.only === undefined) listed.push(task.path);
        const entries = entriesAt(task.path).filter(({ name }) => name === (task.only ?? name));
        return { kind: "listed", taskId, entries, last: true, hasMarker };
      }
      assert(task.kind === "listTree" && task.maxPages * 1000 >= siblings.length * files);
      listed.push("*");
      const own = { hasMarker: undefined, self: entryOf("", { kind: "directory" }) };
      const directories = ["", ...siblings].map((path) => ({
        ...own,
        path,
        entries: entriesAt(path),
      }));
      return { kind: "listedTree", taskId, directories };
    }

    fixture = new LeaderFixture(ObservedMachine.start());
    const { machine, dispatcher, propose, leaderTerm, clock } = fixture;
    const observer = new UfsObserver({
      ...syncDefaults,
      reader: machine.state,
      appliedIndex: () => machine.index,
      dispatcher,
      propose,
      moveOf: () => undefined,
      leaderTerm,
      clock,
      clusterTimeMs: () => Math.floor(clock.monotonicMs()),
    });
    fixture.worker("lister", list);
    const store = { uri: "s3://b", readOnly: true, options: {} };
    machine.done({ kind: "mount", parent: rootInodeId, name: "m", ...store });
    const top = machine.at("/m").id;
    await observer.loadFirstPage(top, never);
    const at = (name: string) => machine.at(`/m/${name}`);
    for (const name of siblings.slice(0, used)) await observer.loadName(at(name).id, "f100", never);
    for (const file of ["f101", "f102"]) await observer.loadName(at("d10").id, file, never);
    await Promise.all(observer.requestsFor({ parent: top, name: "d10" }));
    return { listed, loaded: siblings.filter((name) => at(name).childCount === files) };
  }

  it("load all of them with one recursive listing", async () => {
    const expected = { listed: ["", "d10", "*"], loaded: siblings };
    assert.deepEqual(await lookUp({ used: 8, files: 40 }), expected);
  });

  for (const [reason, shape] of Object.entries({
    "few are in use": { used: 7, files: 40 },
    "they have not paid for its pages": { used: 8, files: 150 },
    "they have not paid for reading its markers": { used: 8, files: 125, hasMarker: true },
  })) {
    it(`start no recursive listing if ${reason}`, async () => {
      assert.deepEqual(await lookUp(shape), { listed: ["", "d10"], loaded: ["d10"] });
    });
  }
});
