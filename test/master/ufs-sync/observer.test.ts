import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import { type ErrorCode, hasCode, WeirError } from "../../../src/lib/errors.ts";
import { rootInodeId, rootMountId } from "../../../src/lib/ids.ts";
import { UfsObserver } from "../../../src/master/ufs-sync/observer.ts";
import { WaitPolicy } from "../../../src/master/ufs-sync/wait-policy.ts";
import { workersOf } from "../../../src/master/state/core/queries.ts";
import type { WritebackOp } from "../../../src/master/state/core/records/writeback.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { eventually } from "../../support/eventually.ts";
import { entryOf, pageOf } from "../state/machine-fixture.ts";
import { LeaderFixture, ObservedMachine } from "../support/leader-fixture.ts";
import { syncDefaults } from "../support/sync-options.ts";

type ListTask = Extract<Task, { kind: "listDirectory" }>;

describe("UfsObserver", () => {
  let fixture: LeaderFixture;
  let observer: UfsObserver;
  let move: WritebackOp | undefined;
  const never = new AbortController().signal;

  beforeEach(() => {
    fixture = new LeaderFixture(ObservedMachine.start({ rootLoaded: false }));
    move = undefined;
    observer = newObserver();
  });

  function newObserver(overrides: { servesStale?: boolean } = {}) {
    const { machine, dispatcher, propose, leaderTerm } = fixture;
    return new UfsObserver({
      reader: machine.state,
      appliedIndex: () => machine.index,
      dispatcher,
      propose,
      moveOf: () => move,
      leaderTerm,
      clock: fixture.clock,
      clusterTimeMs: () => Math.floor(fixture.clock.monotonicMs()),
      ...syncDefaults,
      ahead: { directories: 20, names: 1000 },
      ...overrides,
    });
  }

  afterEach(() => fixture.end());

  function lister(list: (task: ListTask) => TaskResult) {
    const asked: (string | undefined)[] = [];
    fixture.worker("lister", (task) => {
      assert(task.kind === "listDirectory");
      asked.push(task.after);
      return list(task);
    });
    return asked;
  }

  it("loads page by page, once for all who wait", async () => {
    const names = ["a", "b", "c", "d"];
    const asked = lister(({ taskId, after }) => {
      const from = after === undefined ? 0 : names.indexOf(after) + 1;
      const entries = names.slice(from, from + 3).map((name) => entryOf(name));
      return { kind: "listed", taskId, entries, last: from + 3 >= names.length };
    });
    await Promise.all([1, 2, 3].map(() => observer.load(rootInodeId, never)));
    assert.deepEqual(asked, [undefined, "c"]);
    assert(fixture.machine.at("/").loaded);
    assert(names.every((name) => fixture.machine.exists(`/${name}`)));
  });

  it("waits out a short outage of a bucket for a first listing, but not a long one", async () => {
    const { machine, clock } = fixture;
    let failures = 0;
    const asked = lister(({ taskId }) =>
      failures-- > 0
        ? { kind: "failed", taskId, code: "Unavailable", message: "connection refused" }
        : { kind: "listed", taskId, entries: [], last: true },
    );
    await observer.load(rootInodeId, never);
    const loadBucket = async (name: string) => {
      const bucket = { uri: `s3://${name}`, readOnly: false, options: {} };
      const { status } = machine.done({ kind: "mount", parent: rootInodeId, name, ...bucket });
      const ticking = setInterval(() => clock.advance(500), 1);
      await observer.load(status!.inode, never).finally(() => clearInterval(ticking));
    };
    failures = 2;
    await loadBucket("short");
    failures = Infinity;
    await assert.rejects(loadBucket("long"), { code: "Unavailable" });
    asked.length = 0;
    await assert.rejects(observer.load(machine.at("/long").id, never), { code: "Unavailable" });
    assert.equal(asked.length, 1);
  });

  describe("with an overloaded bucket", () => {
    /** The errors of the next tasks, except those for the directory `healthy`. */
    let errors: string[];
    const idOf = (path: string) => fixture.machine.at(path).id;
    const calls = {
      attributes: () => observer.loadAttributes([idOf("/m/f")], never),
      "a first listing": () => observer.load(idOf("/m/d"), never),
      "a first lookup": () => observer.loadName(idOf("/m/d"), "f", never),
    };

    /** Advances the clock, a second at a time, until the call ends. */
    async function finish(call: Promise<void>, meanwhile?: () => Promise<unknown>) {
      const ended = Promise.allSettled([call]);
      while (!(await Promise.race([ended, nextTurn(false)]))) {
        await meanwhile?.();
        fixture.clock.advance(1000);
      }
      return call;
    }

    beforeEach(async () => {
      errors = [];
      lister(({ taskId, path, paths = [] }) => {
        const code = path === "healthy" ? undefined : errors.shift();
        if (code !== undefined) return { kind: "failed", taskId, code, message: "no response" };
        return { kind: "listed", taskId, entries: paths.map((at) => entryOf(at.path)), last: true };
      });
      await observer.load(rootInodeId, never);
      const bucket = { uri: "s3://m", readOnly: false, options: {} };
      fixture.machine.done({ kind: "mount", parent: rootInodeId, name: "m", ...bucket });
      const entries = [
        entryOf("d", { kind: "directory" }),
        entryOf("f", { attributesPending: true }),
        entryOf("healthy", { kind: "directory" }),
      ];
      fixture.machine.done(pageOf(idOf("/m"), entries));
    });

    for (const [what, call] of Object.entries(calls)) {
      it(`waits out a timeout and the circuit breaker for ${what}`, async () => {
        errors = ["DeadlineExceeded", "Unavailable"];
        await finish(call());
        assert.deepEqual(errors, []);
      });

      it(`gives up on ${what} although other requests succeed`, async () => {
        errors = Array<string>(30).fill("Unavailable");
        const other = () => observer.syncName(idOf("/m/healthy"), "f", never);
        await assert.rejects(finish(call(), other), { code: "Unavailable" });
      });
    }
  });

  it("prefetches subdirectories within its budget", async () => {
    let directories = 0;
    fixture.worker("lister", (task) => {
      assert(task.kind === "listDirectory");
      directories++;
      // Every directory holds three more: there is always something left to walk.
      const entries = ["a", "b", "c"].map((name) => entryOf(name, { kind: "directory" }));
      return { kind: "listed", taskId: task.taskId, entries, last: true };
    });
    await observer.load(rootInodeId, never);
    await eventually("a walk below", () => fixture.machine.exists("/a/b/a"));
    await eventually("the end of the budget", () => directories === 21);
    await observer.load(fixture.machine.at("/a").id, never);
    assert.equal(directories, 21, "what was loaded ahead was listed again");
  });

  it("lists a page again that the state refuses as stale", async () => {
    const { machine } = fixture;
    let disturbed = false;
    const asked = lister(({ taskId }) => {
      if (!disturbed) {
        disturbed = true;
        // A delete in the same directory reaches the UFS while the listing is in flight.
        machine.done({
          kind: "loadPage",
          directory: rootInodeId,
          entries: [entryOf("gone")],
          listedAtIndex: machine.index,
          last: false,
        });
        machine.done({ kind: "unlink", parent: rootInodeId, name: "gone", held: false });
        machine.settle();
        return { kind: "listed", taskId, entries: [entryOf("gone")], last: true };
      }
      return { kind: "listed", taskId, entries: [entryOf("here")], last: true };
    });
    await fixture.clock.until(observer.load(rootInodeId, never));
    assert.equal(asked.length, 2);
    assert(machine.exists("/here"));
    assert(!machine.exists("/gone"));
  });

  it("syncs a directory that write-back changes during every listing", async () => {
    const { machine } = fixture;
    machine.onApplied = ({ events }) => observer.changedNames.applied(events, machine.index);
    const page = { directory: rootInodeId, listedAtIndex: machine.index, last: true };
    machine.done({ kind: "loadPage", ...page, entries: [entryOf("gone")] });
    const asked = lister(({ taskId }) => {
      machine.run({ kind: "unlink", parent: rootInodeId, name: "gone", held: false });
      machine.create(`/new${asked.length}`);
      machine.settle();
      return { kind: "listed", taskId, entries: [entryOf("gone"), entryOf("theirs")], last: true };
    });
    await observer.revalidate(rootInodeId, { maxAgeMs: 0 }, never);
    assert.equal(asked.length, 1);
    assert(machine.exists("/theirs") && machine.exists("/new1") && !machine.exists("/gone"));
  });

  it("finishes cleanly if unmounted during a listing", async () => {
    const { machine } = fixture;
    lister(({ taskId }) => {
      if (machine.exists("/m")) machine.done({ kind: "unmount", parent: rootInodeId, name: "m" });
      return { kind: "listed", taskId, entries: [entryOf("a")], last: true };
    });
    await observer.load(rootInodeId, never);
    const store = { uri: "file:///m", readOnly: false, options: {} };
    machine.done({ kind: "mount", parent: rootInodeId, name: "m", ...store });
    await fixture.clock.until(observer.load(machine.at("/m").id, never));
    assert(!machine.exists("/m"));
  });

  it("passes a UFS error to all waiters and retries for the next caller", async () => {
    let fail = true;
    lister(({ taskId }) =>
      fail
        ? { kind: "failed", taskId, code: "PermissionDenied", message: "the bucket is closed" }
        : { kind: "listed", taskId, entries: [], last: true },
    );
    const loads = [1, 2].map(() => observer.load(rootInodeId, never));
    for (const load of loads) {
      await assert.rejects(load, (error) => {
        assert(hasCode(error, "PermissionDenied"));
        assert.match(error.message, /the bucket is closed/);
        return true;
      });
    }
    fail = false;
    await observer.load(rootInodeId, never);
    assert(fixture.machine.at("/").loaded);
  });

  it("waits for pending renames", async () => {
    move = { moves: true } as WritebackOp;
    const asked = lister(({ taskId }) => ({ kind: "listed", taskId, entries: [], last: true }));
    const load = observer.load(rootInodeId, never);
    await new Promise((resolve) => setImmediate(resolve));
    assert.equal(asked.length, 0);
    move = undefined;
    await fixture.clock.until(load);
    assert.equal(asked.length, 1);
  });

  it("lets callers cancel independently", async () => {
    let answer: (result: TaskResult) => void = () => undefined;
    fixture.worker(
      "slow",
      ({ taskId }) =>
        new Promise((resolve) => {
          answer = () => resolve({ kind: "listed", taskId, entries: [], last: true });
        }),
    );
    const caller = new AbortController();
    const impatient = observer.load(rootInodeId, caller.signal);
    const patient = observer.load(rootInodeId, never);
    caller.abort();
    await assert.rejects(impatient, (error) => hasCode(error, "Cancelled"));
    await new Promise((resolve) => setImmediate(() => setImmediate(resolve)));
    answer({} as TaskResult);
    await patient;
  });

  /** Simulates a UFS with `count` root entries and records the requests to it. */
  function large(count: number): { pages: number; alone: string[] } {
    const asked = { pages: 0, alone: [] as string[] };
    const nameAt = (place: number) => `n${String(place).padStart(7, "0")}`;
    const placeAfter = (name: string | undefined) =>
      name === undefined ? 0 : Number(name.slice(1)) + 1;
    fixture.machine.isChecked = false;
    lister(({ taskId, after, limit, only }) => {
      if (only !== undefined) {
        asked.alone.push(only);
        const place = Number(only.slice(1));
        const entries = place < count && nameAt(place) === only ? [entryOf(only)] : [];
        return { kind: "listed", taskId, entries, last: false };
      }
      asked.pages++;
      const from = placeAfter(after);
      const to = Math.min(from + limit, count);
      const entries = Array.from({ length: to - from }, (_, i) => entryOf(nameAt(from + i)));
      return { kind: "listed", taskId, entries, last: to === count };
    });
    return asked;
  }

  it("A16: loads a tree of many files by one task and one command for each page of names, none for a file", async () => {
    const { machine } = fixture;
    const files = (count: number) =>
      Array.from({ length: count }, (_, i) => entryOf(`f${String(i).padStart(5, "0")}`));
    const sizes = new Map([
      ["small", 40],
      ["large", 450],
      ["empty", 0],
    ]);
    const tree = new Map([
      ["", [...sizes.keys()].sort().map((name) => entryOf(name, { kind: "directory" }))],
      ...[...sizes].map(([name, count]) => [name, files(count)] as const),
    ]);
    const limits = new Set<number>();
    const asked = lister(({ taskId, path, after, limit }) => {
      limits.add(limit);
      const behind = tree.get(path)!.filter(({ name }) => after === undefined || name > after);
      const entries = behind.slice(0, 100);
      return { kind: "listed", taskId, entries, last: entries.length === behind.length };
    });
    await observer.load(rootInodeId, never);
    await Promise.all(
      [...sizes.keys()].map((name) => observer.load(machine.at(`/${name}`).id, never)),
    );
    for (const [name, count] of sizes) assert.equal(machine.at(`/${name}`).childCount, count);
    // The root, two small directories, and five pages of the large one.
    assert.deepEqual([asked.length, fixture.proposed.length], [8, 8]);
    assert.deepEqual([...limits], [1000]);
  });

  it("applies a page in small commands and marks only the last as complete", async () => {
    const names = Array.from({ length: 600 }, (_, i) => `f${String(i).padStart(3, "0")}`);
    const entries = names.map((name) => entryOf(name));
    lister(({ taskId }) => ({ kind: "listed", taskId, entries, last: true }));
    await observer.load(rootInodeId, never);
    const parts = fixture.proposed.map((command) => {
      assert(command.kind === "loadPage");
      return [command.entries.length, command.last];
    });
    assert.deepEqual(parts, [
      [250, false],
      [250, false],
      [100, true],
    ]);
    assert.equal(fixture.machine.at("/").childCount, names.length);
  });

  it("A13: looks up one of two million names without a full listing", async () => {
    const asked = large(2_000_000);
    const { machine } = fixture;
    await observer.loadName(rootInodeId, "n1234567", never);
    assert(machine.exists("/n1234567"));
    await observer.loadName(rootInodeId, "n1999999", never);
    await observer.loadName(rootInodeId, "none", never);
    assert(!machine.exists("/none") && !machine.at("/").loaded);
    assert.deepEqual(asked, { pages: 1, alone: ["n1234567", "n1999999", "none"] });
    assert(machine.at("/").childCount <= 1002);
  });

  it("lists one further page of a large directory for every 64 lookups", async () => {
    const asked = large(2_000_000);
    for (let i = 0; i < 150; i++) await observer.loadName(rootInodeId, `n${1_000_000 + i}`, never);
    assert.deepEqual([asked.pages, asked.alone.length], [3, 150]);
  });

  it("revalidates single names of a large directory until many are in use", async () => {
    const asked = large(2000);
    await observer.load(rootInodeId, never);
    fixture.clock.advance(51);
    const revalidate = (i: number) =>
      observer.revalidate(rootInodeId, { name: `n000${1000 + i}`, maxAgeMs: 50 }, never);
    for (let i = 0; i < 31; i++) await Promise.all([revalidate(i), revalidate(i)]);
    assert.deepEqual([asked.pages, asked.alone.length], [2, 31]);
    await revalidate(31);
    await eventually("a listing", () => asked.pages === 4);
  });

  it("does not let a name outlast the rights of its directory", async () => {
    const asked = large(2000);
    await observer.load(rootInodeId, never);
    for (const name of ["n0000001", "n0000002", "n0000002"]) {
      fixture.clock.advance(name.endsWith("1") ? 51 : 30);
      await observer.revalidate(rootInodeId, { name, maxAgeMs: 50 }, never);
    }
    assert.deepEqual(asked.alone, ["n0000001", "n0000002", "n0000002"]);
  });

  it("A13: confirms absent names without a full listing, unless many are requested", async () => {
    const asked = large(2_000_000);
    assert.equal(await observer.confirmAbsent(rootInodeId, "n1234567", never), false);
    assert.equal(await observer.confirmAbsent(rootInodeId, "new", never), true);
    assert.equal(asked.pages, 1);
    for (let i = 0; i < 100; i++)
      await observer.confirmAbsent(rootInodeId, `new${String(i)}`, never);
    await eventually("the other names", () => asked.pages > 1);
  });

  it("A13: returns the first of two million names as they arrive", async () => {
    const asked = large(2_000_000);
    assert.equal(await observer.loadPast(rootInodeId, undefined, never), "n0000999");
    assert(asked.pages <= 2, "who reads the first page waits for no other");
    const upTo = await observer.loadPast(rootInodeId, "n0000999", never);
    assert(upTo !== undefined && upTo >= "n0001999");
    assert(asked.pages <= 4);
  });

  it("does not begin a listing with pages that lookups loaded long ago", async () => {
    const asked = large(2000);
    await observer.loadFirstPage(rootInodeId, never);
    await observer.revalidate(rootInodeId, { maxAgeMs: 50 }, never);
    assert(observer.cached.stateOf(rootInodeId) !== "unlisted", "the page is young enough");
    fixture.clock.advance(51);
    await observer.revalidate(rootInodeId, { maxAgeMs: 50 }, never);
    await observer.load(rootInodeId, never);
    assert.equal(asked.pages, 3);
  });

  it("shares one listing among callers each time a directory is stale", async () => {
    const asked = lister(({ taskId }) => ({ kind: "listed", taskId, entries: [], last: true }));
    await observer.load(rootInodeId, never);
    const look = () => observer.revalidate(rootInodeId, { maxAgeMs: 50 }, never);
    await look();
    assert.equal(asked.length, 1, "it is young enough");
    fixture.clock.advance(51);
    await Promise.all([look(), look(), look()]);
    assert.equal(asked.length, 2);
  });

  it("commits nothing for a listing that shows no change", async () => {
    const entries = [entryOf("a"), entryOf("d", { kind: "directory" })];
    const asked = lister(({ taskId }) => ({ kind: "listed", taskId, entries, last: true }));
    await observer.loadName(rootInodeId, "a", never);
    fixture.proposed.length = 0;
    fixture.clock.advance(51);
    for (const name of [undefined, "a", "missing"]) {
      await observer.revalidate(rootInodeId, { name, maxAgeMs: 50 }, never);
    }
    assert.deepEqual([asked.length, fixture.proposed], [2, []]);
  });

  it("keeps a name that the UFS sorts onto another page", async () => {
    const pages = new Map([
      [undefined, ["x:y", "caf\xe9", "a"]],
      ["a", ["b", "z"]],
    ]);
    lister(({ taskId, after, only }) => {
      const names = only === undefined ? pages.get(after)! : [only];
      const entries = names.map((name) => entryOf(name));
      if (only !== undefined) return { kind: "listed", taskId, entries, last: false };
      return { kind: "listed", taskId, entries, last: after !== undefined };
    });
    await observer.load(rootInodeId, never);
    fixture.clock.advance(10);
    await observer.revalidate(rootInodeId, { maxAgeMs: 0 }, never);
    for (const name of ["a", "b", "caf\xe9", "x:y", "z"]) {
      assert(fixture.machine.exists(`/${name}`), name);
    }
  });

  it("lets clients wait for a listing that takes longer than their timeout", async () => {
    const { clock } = fixture;
    const waits = new WaitPolicy({ ...syncDefaults, clock });
    const listing = Promise.withResolvers<string>();
    const result = waits.awaitTask(listing.promise);
    assert(!waits.delaysReaders);
    clock.advance(25_000);
    assert(waits.delaysReaders);
    listing.resolve("page");
    assert.equal(await result, "page");
    clock.advance(60_000);
    assert(!waits.delaysReaders);
  });

  it("by default repeats a reader's refresh in an outage, and passes a refusal on", async () => {
    const { clock } = fixture;
    const waits = new WaitPolicy({ ...syncDefaults, servesStale: false, clock });
    const refresh = { mountId: rootMountId, refreshes: "a", isRemote: () => true };
    let calls = 0;
    const work = async () => {
      if (++calls <= 30) throw new WeirError("Unavailable", "the store is away");
      return "new";
    };
    const result = waits.refresh(refresh, work, never);
    while (calls <= 30) {
      await nextTurn();
      clock.advance(1000);
    }
    assert(waits.delaysReaders);
    assert.equal(await result, "new");
    clock.advance(60_000);
    assert(!waits.delaysReaders);
    const refused = () => Promise.reject(new WeirError("PermissionDenied", "no"));
    await assert.rejects(waits.refresh(refresh, refused, never), { code: "PermissionDenied" });
  });

  describe("by default, for a name that the UFS does not hold yet", () => {
    const answers: ((code?: ErrorCode) => void)[] = [];
    const lookUp = () => observer.revalidate(rootInodeId, { name: "new", maxAgeMs: 0 }, never);
    const answer = async (code?: ErrorCode) => {
      await eventually("the store to be asked", () => answers.length > 0);
      answers.pop()!(code);
    };

    beforeEach(async () => {
      observer = newObserver({ servesStale: false });
      fixture.worker("lister", async ({ taskId }) => {
        const code = await new Promise<ErrorCode | undefined>((resolve) => answers.push(resolve));
        const self = entryOf("", {
          kind: "directory",
          mode: fixture.machine.exists("/new") ? 0o700 : 0o755,
        });
        return code === undefined
          ? { kind: "listed", taskId, entries: [], last: true, self }
          : { kind: "failed", taskId, code, message: "the store is away" };
      });
      await Promise.all([observer.load(rootInodeId, never), answer()]);
      fixture.machine.create("/new");
      fixture.clock.advance(10);
    });

    it("waits for a slow or throttling UFS, which shows the directory's new rights", async () => {
      let isAnswered = false;
      const look = lookUp().then(() => (isAnswered = true));
      await answer("Busy");
      await eventually("a retry", () => (fixture.clock.advance(1000), answers.length > 0));
      fixture.clock.advance(9000);
      await nextTurn();
      assert(!isAnswered);
      await Promise.all([look, answer()]);
      assert.equal(fixture.machine.inode(rootInodeId).mode & 0o777, 0o700);
    });

    const log = { parent: rootInodeId, name: "log" };
    const checkAppend = () => observer.writeChecks.checkNew(log, never);

    it("makes an append wait for a slow UFS that other checks have given up on", async () => {
      const other = observer.writeChecks.checkName({ ...log, name: "other" }, never);
      await eventually("the store to be asked", () => answers.length > 0);
      fixture.clock.advance(1000);
      await Promise.all([other, answer()]);
      let isAnswered = false;
      const check = checkAppend().then(() => (isAnswered = true));
      await eventually("the store to be asked", () => answers.length > 0);
      fixture.clock.advance(9000);
      await nextTurn();
      assert(!isAnswered);
      await Promise.all([check, answer()]);
    });

    for (const outage of ["Unavailable", "DeadlineExceeded", "Busy", "silence"] as const) {
      it(`lets appends go ahead after one request that ends in ${outage}`, async () => {
        const first = checkAppend();
        await eventually("the store to be asked", () => answers.length > 0);
        if (outage === "silence") fixture.clock.advance(15_000);
        else await answer(outage);
        await first;
        answers.pop()?.();
        await checkAppend();
        assert.equal(answers.length, 0);
        fixture.clock.advance(60_000);
        await Promise.all([checkAppend(), answer()]);
      });
    }

    it("lets an append go ahead without a live worker", async () => {
      for (const { id } of workersOf(fixture.machine.state))
        fixture.machine.done({ kind: "workerLost", worker: id });
      await checkAppend();
    });

    it("lets an append go ahead if the UFS refuses the check, and checks the next", async () => {
      await Promise.all([checkAppend(), answer("PermissionDenied")]);
      await Promise.all([checkAppend(), answer()]);
    });

    it("goes on while the UFS is down, and waits again when it is back", async () => {
      await Promise.all([lookUp(), answer("DeadlineExceeded")]);
      await lookUp();
      assert.equal(answers.length, 0);
      fixture.clock.advance(2000);
      await Promise.all([lookUp(), answer()]);
      assert.equal(fixture.machine.inode(rootInodeId).mode & 0o777, 0o700);
    });
  });

  it("with serveStaleMetadata, serves cached entries if the UFS is slow or fails", async () => {
    let isSlow = false;
    let answer: (() => void) | undefined;
    fixture.worker("lister", async ({ taskId }) => {
      if (isSlow) await new Promise<void>((resolve) => (answer = resolve));
      return isSlow
        ? { kind: "failed", taskId, code: "Unavailable", message: "the store is away" }
        : { kind: "listed", taskId, entries: [entryOf("a")], last: true };
    });
    await observer.load(rootInodeId, never);
    isSlow = true;
    fixture.clock.advance(10);
    let isAnswered = false;
    const look = observer.revalidate(rootInodeId, { maxAgeMs: 0 }, never).then(() => {
      isAnswered = true;
    });
    await eventually("the store to be asked", () => answer !== undefined);
    assert(!isAnswered);
    fixture.clock.advance(1000);
    await look;
    assert(fixture.machine.exists("/a"));
    answer?.();
  });

  it("waits for a hung UFS once, and not for every directory", async () => {
    const { machine, clock } = fixture;
    const held: (() => void)[] = [];
    let isHung = false;
    fixture.worker("lister", async ({ taskId, ...task }) => {
      if (isHung) await new Promise<void>((resolve) => held.push(resolve));
      const isRoot = task.kind === "listDirectory" && task.path === "";
      const entries = isRoot ? [entryOf("d", { kind: "directory" })] : [];
      return { kind: "listed", taskId, entries, last: true };
    });
    await observer.load(rootInodeId, never);
    await observer.load(machine.at("/d").id, never);
    clock.advance(10);
    isHung = true;
    for (const [i, [path, waitMs]] of (
      [
        ["/", 1000],
        ["/d", 100],
      ] as const
    ).entries()) {
      const look = observer.revalidate(machine.at(path).id, { maxAgeMs: 0 }, never);
      await eventually("the store to be asked", () => held.length > i);
      clock.advance(waitMs);
      await look;
    }
    for (const release of held) release();
  });

  it("removes nothing if the UFS root is missing", async () => {
    let isAway = false;
    lister(({ taskId, path }) => {
      if (isAway) return { kind: "failed", taskId, code: "NotFound", message: "nothing there" };
      const entries = path === "" ? [entryOf("d", { kind: "directory" })] : [entryOf("a")];
      return { kind: "listed", taskId, entries, last: true };
    });
    await observer.load(rootInodeId, never);
    await observer.load(fixture.machine.at("/d").id, never);
    isAway = true;
    const now = { since: fixture.clock.monotonicMs() + 1, waitMs: 1000 };
    fixture.clock.advance(2);
    for (const path of ["/", "/d"]) {
      const sync = observer.syncWithin(fixture.machine.at(path).id, now, never);
      await assert.rejects(sync, (error) => hasCode(error, "Unavailable"));
    }
    assert(fixture.machine.exists("/d/a"));
  });

  it("says how to start a worker when there is none", async () => {
    await assert.rejects(observer.load(rootInodeId, never), /start one with: weir worker/);
  });
});
