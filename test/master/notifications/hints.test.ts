import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { ChangeHints, maxHints } from "../../../src/master/notifications/hints.ts";
import { UfsObserver } from "../../../src/master/ufs-sync/observer.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { turn } from "../../support/manual-clock.ts";
import { entryOf } from "../state/machine-fixture.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";
import { lowRateLimit } from "../support/low-rate-limit.ts";
import { syncDefaults } from "../support/sync-options.ts";
import { sourceOf } from "../../../src/master/state/core/file-states.ts";

describe("ChangeHints", () => {
  const never = new AbortController().signal;
  let fixture: LeaderFixture;
  let observer: UfsObserver;
  let hints: ChangeHints;
  let root: InodeId;
  /** The fingerprints of the objects, by name. */
  let objects: Map<string, string>;
  let asked: (string | undefined)[];
  let hold: Promise<void> | undefined;
  let isDown: boolean;
  let limit: ReturnType<typeof lowRateLimit>;

  beforeEach(() => {
    fixture = new LeaderFixture();
    [objects, asked, hold, isDown] = [new Map<string, string>(), [], undefined, false];
    const { machine, dispatcher, propose, leaderTerm, clock } = fixture;
    limit = lowRateLimit(fixture);
    const shared = {
      rateLimits: limit.rateLimits,
      ...{ dispatcher, propose, leaderTerm, clock },
      reader: machine.state,
      appliedIndex: () => machine.index,
      clusterTimeMs: () => clock.monotonicMs(),
      logger: silentLogger,
    };
    observer = new UfsObserver({ ...shared, moveOf: () => undefined, ...syncDefaults });
    hints = new ChangeHints({ ...shared, observer });
    const store = { uri: "s3://b/p", readOnly: false, options: {} };
    root = machine.done({ kind: "mount", parent: rootInodeId, name: "m", ...store }).status!.inode;
    fixture.worker("lister", list);
  });

  afterEach(() => fixture.end());

  async function list(task: Task): Promise<TaskResult> {
    assert(task.kind === "listDirectory");
    const { taskId, only } = task;
    asked.push(only);
    if (isDown) return { kind: "failed", taskId, code: "Unavailable", message: "down" };
    const entries = [...objects]
      .filter(([name]) => name === (only ?? name))
      .map(([name, fingerprint]) => entryOf(name, { fingerprint }));
    const held = hold;
    hold = undefined;
    await held;
    return { kind: "listed", taskId, entries, last: only === undefined };
  }

  /** Delays the next response until the result is called. */
  function holdNext(): () => void {
    let release: () => void;
    hold = new Promise((resolve) => (release = resolve));
    return () => release();
  }

  const notify = (...names: string[]) =>
    hints.notify(names.map((name) => ({ bucket: "b", key: `p/${name}`, isRemoval: false })));

  function shown(name: string): string | undefined {
    const { machine } = fixture;
    return machine.exists(`/m/${name}`)
      ? sourceOf(machine.at(`/m/${name}`))?.fingerprint
      : undefined;
  }

  async function run(steps = 20, stepMs = 200): Promise<void> {
    for (let step = 0; step < steps; step++) {
      fixture.clock.advance(stepMs);
      await turn();
    }
  }

  it("looks a repeated key up once, and proposes nothing for a forged one", async () => {
    await observer.load(root, never);
    fixture.proposed.length = asked.length = 0;
    notify(...Array.from({ length: 1000 }, () => "forged"));
    await run();
    assert.deepEqual([asked, fixture.proposed], [["forged"], []]);
  });

  it("lets a lookup keep its place in the queue of a rate limit", async () => {
    await observer.load(root, never);
    objects.set("a", "new");
    hold = limit.waitFor(fixture.machine.inode(root).mountId, 40);
    notify("a");
    await run(50, 1000);
    assert.deepEqual([asked, shown("a")], [[undefined, "a"], "new"]);
  });

  it("asks nothing about uncached, hidden or foreign keys", async () => {
    notify("never/seen");
    await run();
    await observer.load(root, never);
    notify(".weir-tmp-staging/x", "a/.weir-tmp-old-1");
    hints.notify([
      { bucket: "b", key: "p2/a", isRemoval: false },
      { bucket: "c", key: "p/a", isRemoval: true },
    ]);
    await run();
    assert.deepEqual(asked, [undefined]);
  });

  for (const [what, start] of Object.entries({
    "a first listing": () => observer.load(root, never),
    "a lookup": () => observer.syncName(root, "a", never),
  })) {
    it(`is not undone by ${what} that began before the change`, async () => {
      const release = holdNext();
      const earlier = start();
      await run();
      objects.set("a", "new");
      notify("a");
      await run();
      release();
      await earlier;
      await run();
      assert.equal(shown("a"), "new");
    });
  }

  it("ends up with the bucket's state, however changes, events and lookups overlap [slow]", async () => {
    await observer.load(root, never);
    const name = fc.constantFrom("a", "b");
    const kind = fc.constantFrom("put", "delete", "deliver", "forge", "run", "hold", "list");
    let version = 0;
    const property = fc.property(
      fc.array(fc.tuple(kind, name), { minLength: 12 }),
      async (steps) => {
        const unsent: string[] = [];
        const releases: (() => void)[] = [];
        for (const [step, key] of steps) {
          if (step === "put") objects.set(key, `v${version++}`);
          if (step === "delete") objects.delete(key);
          if (step === "put" || step === "delete") unsent.push(key);
          if (step === "deliver") notify(...unsent.splice(-1));
          if (step === "forge") notify(key);
          if (step === "hold") releases.unshift(holdNext());
          if (step === "list") void observer.syncDirectory(root, never);
          await run(step === "run" ? 4 : 1);
        }
        notify(...unsent);
        await run(4);
        for (const release of releases) release();
        await run();
        for (const key of ["a", "b"]) assert.equal(shown(key), objects.get(key));
      },
    );
    await fc.assert(property, { numRuns: 40 });
  });

  it("checks a name again after its queued write-back", async () => {
    objects.set("a", "old");
    await observer.load(root, never);
    fixture.machine.done({ kind: "unlink", parent: root, name: "a", held: false });
    objects.set("a", "written after the delete");
    notify("a");
    await run();
    assert.equal(shown("a"), undefined);
    fixture.machine.settle();
    await run();
    assert.equal(shown("a"), "written after the delete");
  });

  it("outlasts an outage of the bucket", async () => {
    await observer.load(root, never);
    isDown = true;
    objects.set("a", "new");
    notify("a");
    await run();
    isDown = false;
    await run(20, 2000);
    assert.equal(shown("a"), "new");
  });

  it("bounds a flood, and expires the mount at most once a minute", async () => {
    const flood = () => notify(...Array.from({ length: maxHints + 9 }, (_, i) => `f${i}`));
    flood();
    assert.equal(hints.pendingCount, maxHints);
    await run();
    flood();
    await run(2);
    assert.equal(hints.expiries, 1);
    await run(3, 60_000);
    assert.deepEqual([hints.expiries, hints.pendingCount, asked], [2, 0, []]);
  });
});
