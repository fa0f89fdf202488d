/** Runs the observer with a worker's real listing task, against a bucket that counts requests. */
import assert from "node:assert/strict";
import pMap from "p-map";
import { WeirError } from "../../../src/lib/errors.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { noRead } from "../../../src/master/ufs-sync/first-reads.ts";
import { comparedAtMs, listedAtMs } from "../../../src/master/ufs-sync/freshness.ts";
import { UfsObserver } from "../../../src/master/ufs-sync/observer.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { TaskExecutor, type TaskOptions } from "../../../src/worker/tasks/executor.ts";
import type { Attempt } from "../../../src/worker/mounts/attempt.ts";
import { eventually } from "../../support/eventually.ts";
import { shuffled } from "../../support/read-costs/cases.ts";
import { keyOf, SyntheticBucket } from "../../support/servers/synthetic-bucket.ts";
import { entryOf, pageOf } from "../state/machine-fixture.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";
import { syncDefaults } from "../support/sync-options.ts";

describe("Revalidating a directory by ranges", function () {
  this.timeout(120_000);
  const never = new AbortController().signal;
  const maxAgeMs = syncDefaults.syncIntervalMs;
  const path = "d0000000";
  let bucket: SyntheticBucket;
  let set: { files: number; perDirectory: number; fileBytes: number; generation: number };
  let ufs: UnderFileSystem;
  let fixture: LeaderFixture;
  let observer: UfsObserver;
  /** The names that Weir knows at first. */
  let names: string[];
  let receivedEntries: number;

  const nowMs = () => Math.floor(fixture.clock.monotonicMs());
  const directory = () => fixture.machine.at(`/m/${path}`);
  const exists = (file: number) => fixture.machine.exists(`/m/${keyOf(set, file)}`);

  /** Mounts a directory. Weir has listed it, or else knows one in `every` of its names. */
  async function mount(files: number, { isListed = false, every = 1 }): Promise<void> {
    set = { files, perDirectory: 1e6, fileBytes: 1, generation: 0 };
    const options = { endpoint: bucket.endpoint, anonymous: "true" };
    const store = { uri: `s3://${bucket.add(set)}`, readOnly: true, options };
    ufs = await openUfs(store);
    fixture = new LeaderFixture();
    const { machine, dispatcher, propose, leaderTerm, clock } = fixture;
    machine.isChecked = false;
    observer = new UfsObserver({
      ...syncDefaults,
      reader: machine.state,
      appliedIndex: () => machine.index,
      dispatcher,
      propose,
      moveOf: () => undefined,
      leaderTerm,
      clock,
      clusterTimeMs: nowMs,
    });
    machine.onApplied = ({ events }) => observer.changedNames.applied(events, machine.index);
    const mounts = { use: () => ufs, wrongClockOf: () => undefined };
    const executor = new TaskExecutor({ mounts, logger } as unknown as TaskOptions);
    fixture.worker("lister", async (task) => {
      const result = await executor.execute(task, { signal: never } as Attempt);
      if (result.kind === "listed") receivedEntries += result.entries.length;
      return result;
    });
    machine.done({ kind: "mount", parent: rootInodeId, name: "m", ...store });
    await observer.loadName(machine.at("/m").id, path, never);
    const known = (await ufs.list(path, { limit: files })).entries.filter(
      (_, i) => i % every === 0,
    );
    machine.done(
      pageOf(directory().id, known, {
        listedAtIndex: machine.index,
        last: isListed,
        startedAtMs: nowMs(),
      }),
    );
    names = known.map(({ name }) => name);
  }

  /** Lets the names expire, uses them in random order, and returns the number of requests. */
  async function agedEpoch(used = names): Promise<number> {
    fixture.clock.advance(maxAgeMs + 1);
    bucket.takeCounts();
    receivedEntries = 0;
    const use = async (name: string) => {
      await observer.revalidate(directory().id, { name, maxAgeMs }, never);
      assert.equal(comparedAtMs(directory(), name, observer.freshness), nowMs());
    };
    await pMap(shuffled(used, 1), use, { concurrency: 8 });
    return bucket.takeCounts().requests;
  }

  before(async () => {
    bucket = await SyntheticBucket.start();
  });
  afterEach(async () => {
    fixture.end();
    await ufs.close();
  });
  after(() => bucket.close());

  for (const [files, isListed] of [
    [100, false],
    [1300, true],
    [3000, false],
  ] as const) {
    it(`takes at most 0.02 requests for each of ${files} ${isListed ? "listed" : "unlisted"} names`, async () => {
      await mount(files, { isListed });
      const requests = await agedEpoch();
      assert.ok(requests <= 0.02 * files, `${requests} requests`);
      assert.equal(directory().loaded, isListed || files < 1000);
    });
  }

  it("refreshes ranges in use before they expire, and sends the leader no entries", async () => {
    await mount(2000, { isListed: true });
    await agedEpoch();
    fixture.clock.advance(0.7 * maxAgeMs);
    receivedEntries = 0;
    for (const name of names) observer.refreshAhead(directory(), { name, sinceMs: nowMs() });
    await eventually("a refresh", () => listedAtMs(directory(), observer.freshness) === nowMs());
    assert.deepEqual([bucket.takeCounts().requests, receivedEntries], [3, 0]);
  });

  it("lists nothing for a few names, and confirms no range but the listed ones", async () => {
    await mount(2000, { isListed: true });
    await agedEpoch(Array<string>(20).fill(names[1000]!));
    assert.ok(receivedEntries <= 1);
    await agedEpoch(names.slice(0, 20));
    const isFresh = (name: string) =>
      comparedAtMs(directory(), name, observer.freshness) === nowMs();
    assert.deepEqual(names.filter(isFresh), names.slice(0, 950));
  });

  it("sees added, deleted and replaced objects", async () => {
    await mount(1100, { isListed: true });
    await agedEpoch();
    set.files = 2000;
    await agedEpoch([...names, keyOf(set, 1999).slice(path.length + 1)]);
    assert.ok(exists(1100) && exists(1999));
    const versionOf = (name: string) => fixture.machine.at(`/m/${path}/${name}`).version;
    Object.assign(set, { files: 20, fileBytes: 2, generation: 1 });
    await agedEpoch();
    assert.ok(!exists(20) && !exists(1099));
    assert.deepEqual(new Set(names.slice(0, 20).map(versionOf)), new Set([2]));
  });

  it("does not trust a digest after a lookup has seen another version in between", async () => {
    await mount(1100, { isListed: true });
    await agedEpoch();
    Object.assign(set, { fileBytes: 2, generation: 1 });
    await observer.syncName(directory().id, names[0]!, never);
    Object.assign(set, { fileBytes: 1, generation: 0 });
    await agedEpoch(names.slice(1));
    assert.equal(fixture.machine.at(`/m/${keyOf(set, 0)}`).size, 1);
  });

  it("does not trust a digest if another version was loaded during its request", async () => {
    await mount(1100, { isListed: true });
    await agedEpoch(names.slice(1, 20));
    const { machine } = fixture;
    const list = ufs.list.bind(ufs);
    ufs.list = (at, options) => {
      ufs.list = list;
      const earlier = entryOf(names[0]!, { size: 2 });
      machine.done(
        pageOf(directory().id, [earlier], { listedAtIndex: machine.index, last: false }),
      );
      return list(at, options);
    };
    await agedEpoch(names.slice(1, 20));
    assert.equal(machine.at(`/m/${keyOf(set, 0)}`).size, 1);
  });

  it("does not let a slow page undo a later lookup", async () => {
    await mount(10, { isListed: true });
    const list = ufs.list.bind(ufs);
    ufs.list = async (at, options) => {
      const page = await list(at, options);
      fixture.clock.advance(1);
      Object.assign(set, { files: 9, fileBytes: 2, generation: 1 });
      for (const file of [0, 9]) await observer.syncName(directory().id, names[file]!, never);
      return page;
    };
    fixture.clock.advance(1);
    await observer.syncDirectory(directory().id, never);
    assert.deepEqual([fixture.machine.at(`/m/${keyOf(set, 0)}`).size, exists(9)], [2, false]);
  });

  it("looks names up if the bucket refuses the page", async () => {
    await mount(10, {});
    ufs.list = () => Promise.reject(new WeirError("PermissionDenied", "Cannot list"));
    await agedEpoch();
  });

  it("loads the other paths of a task if the bucket refuses one", async () => {
    await mount(4, { every: 4 });
    const stat = ufs.stat.bind(ufs);
    const refusal = new WeirError("PermissionDenied", "Cannot look up");
    ufs.stat = (at, hint) => (at === keyOf(set, 2) ? Promise.reject(refusal) : stat(at, hint));
    const paths = [1, 2, 3].map((file) => ({ path: `/m/${keyOf(set, file)}`, willRead: noRead }));
    await observer.loadPaths(paths, { caller: "superuser" }, never);
    assert.deepEqual([1, 2, 3].map(exists), [true, false, true]);
    const name = keyOf(set, 2).slice(path.length + 1);
    await assert.rejects(observer.loadName(directory().id, name, never), { code: refusal.code });
  });

  it("loads the other attributes of a task if the bucket refuses one name", async () => {
    await mount(3, { isListed: true });
    const stat = ufs.stat.bind(ufs);
    const refusal = new WeirError("PermissionDenied", "Cannot look up");
    ufs.stat = (at, hint) => (at === keyOf(set, 1) ? Promise.reject(refusal) : stat(at, hint));
    const inode = (file: number) => fixture.machine.at(`/m/${keyOf(set, file)}`);
    const load = (file: number) => observer.loadAttributes([inode(file).id], never);
    await Promise.all([load(0), assert.rejects(load(1), { code: refusal.code }), load(2)]);
    assert.equal(inode(1).attributesPending, true);
  });

  it("takes one request per name of a path whose directory is beyond the page", async () => {
    await mount(1, {});
    Object.assign(set, { files: 1000, perDirectory: 1 });
    const { machine } = fixture;
    const keys = Array.from({ length: 8 }, (_, i) => keyOf(set, 900 + i));
    const paths = keys.map((key) => ({ path: `/m/${key}`, willRead: noRead }));
    await observer.loadPaths(paths, { caller: "superuser" }, never);
    fixture.clock.advance(maxAgeMs + 1);
    bucket.takeCounts();
    const use = async (parent: string, name: string) => {
      await observer.revalidate(machine.at(parent).id, { name, maxAgeMs }, never);
      assert.equal(comparedAtMs(machine.at(parent), name, observer.freshness), nowMs());
    };
    await pMap(keys, (key) => {
      const [above, name] = key.split("/");
      return Promise.all([use("/m", above!), use(`/m/${above}`, name!)]);
    });
    // The page and the root's marker take one more each.
    assert.equal(bucket.takeCounts().requests, 2 * keys.length + 2);
  });

  it("makes no reader wait for the division of a large directory", async () => {
    await mount(4100, { isListed: true });
    const { state } = fixture.machine;
    state.iterate = () => new Promise(() => undefined);
    await agedEpoch(names.slice(0, 8));
  });

  it("keeps the number of ranges bounded while names are inserted", async () => {
    await mount(1100, { isListed: true });
    const list = ufs.list.bind(ufs);
    const [model] = (await list(path, { limit: 1 })).entries;
    const added = Array.from({ length: 48 }, (_, i) => ({ ...model!, name: `a${100 + i}` }));
    ufs.list = async (at, options) => {
      if (options.after !== undefined) return list(at, options);
      const page = await list(at, { ...options, limit: options.limit - added.length });
      return { ...page, entries: [...added, ...page.entries] };
    };
    for (let i = 0; i < 8; i++) {
      added.push({ ...model!, name: `b${i}` });
      await agedEpoch(names.slice(0, 8));
      assert.ok(observer.freshness.ranges.get(directory().id)!.all.length <= 7);
    }
  });

  it("never restores the rights of a remembered marker that has the same time", async () => {
    await mount(10, { isListed: true });
    const marker = {
      ...(await ufs.stat(path))!,
      name: "",
      hasDefaultRights: false,
      mode: 0o755,
      markerSec: 100,
    };
    const list = ufs.list.bind(ufs);
    ufs.stat = () => Promise.resolve({ ...marker });
    ufs.list = async (at, options) => ({
      ...(await list(at, options)),
      hasMarker: true,
      ...(options.markerSec === marker.markerSec && { hasSameMarker: true }),
    });
    await agedEpoch();
    marker.mode = 0o700;
    const { machine } = fixture;
    machine.done(pageOf(directory().id, [], { self: marker, listedAtIndex: machine.index }));
    assert.equal(directory().mode, 0o700);
    await agedEpoch();
    assert.equal(directory().mode, 0o700);
  });

  it("loads few unused names of a sparsely used directory", async () => {
    await mount(2000, { every: 100 });
    for (let i = 0; i < 3; i++) await agedEpoch();
    assert.ok(directory().childCount <= 5 * names.length);
  });
});
