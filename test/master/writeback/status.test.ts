import assert from "node:assert/strict";
import type { WorkerId } from "../../../src/lib/ids.ts";
import type { WritebackOp } from "../../../src/master/state/core/records/writeback.ts";
import type { WritebackProgress } from "../../../src/master/writeback/queue.ts";
import type { Start } from "../../../src/master/writeback/start-decision.ts";
import { oldestChangeMs } from "../../../src/master/writeback/status/backlog-age.ts";
import {
  describeWait,
  type ListingSources,
  listWriteback,
} from "../../../src/master/writeback/status/listing.ts";
import type { WritebackCursor } from "../../../src/rpc/protocol/master/storage.ts";
import type { Actor } from "../../../src/rpc/protocol/namespace.ts";
import { cacheOnly } from "../state/machine-fixture.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";

const stranger = { uid: 2000, gid: 2000, groups: [] };

describe("the status of write-back", () => {
  let machine: LeaderFixture["machine"];
  let fixture: LeaderFixture;
  let worker: WorkerId;
  let startOf: (op: WritebackOp) => Start;
  let progress: Partial<WritebackProgress>;
  let facts: Partial<ListingSources>;

  beforeEach(() => {
    fixture = new LeaderFixture();
    ({ machine } = fixture);
    worker = machine.worker("w");
    startOf = () => ({ reason: "noSlot", untilMs: Infinity });
    [progress, facts] = [{}, {}];
  });
  afterEach(() => fixture.end());

  const sources = (): ListingSources => ({
    reader: machine.state,
    queue: { startOf, progressOf: () => ({ attempts: 0, ...progress }) as WritebackProgress },
    lacksWorker: () => false,
    isThrottled: () => false,
    nowMs: 0,
    wallMs: 0,
    ...facts,
  });
  const write = (path: string, more = {}) =>
    machine.write(path, 10, { holders: [worker], session: machine.openSession(), ...more }).inode;
  const mkdir = (path: string, mode = 0o755) => {
    machine.mkdir(path, { mode });
    machine.settle();
  };
  const rename = (from: string, to: string) => {
    const parent = machine.at("/").id;
    const names = { sourceName: from, targetName: to, noReplace: false };
    machine.done({ kind: "rename", sourceParent: parent, targetParent: parent, ...names });
  };
  const lineAt = (path: string, caller: Actor = "superuser") =>
    describeWait(sources(), { top: machine.at(path), caller });

  /** Reads pages of one entry, so that every cursor is used. */
  async function list(path: string, caller: Actor = "superuser"): Promise<string[]> {
    const found: string[] = [];
    let after: WritebackCursor | undefined;
    do {
      const request = { top: machine.at(path), caller, after, onlyFailed: false, limit: 1 };
      const page = await listWriteback(sources(), request);
      for (const each of page.writeback)
        found.push(`/${each.path} ${each.wait.reason} ${each.wait.ahead ?? ""}`.trim());
      for (const each of page.unqueued) found.push(`${each.path} ${each.wait.reason}`);
      after = page.next;
    } while (after !== undefined);
    return found;
  }

  it("lists queued changes with their positions, and then the files that are not queued", async () => {
    for (const path of ["/a", "/a/b", "/ab"]) mkdir(path);
    for (const path of ["/ab/x", "/a/1", "/a/b/2"]) write(path);
    for (const path of ["/a/b/m", "/a/b/n", "/a/z", "/ab/m"]) write(path, cacheOnly);
    machine.create("/a/open", { lease: true }, machine.openSession());
    assert.deepEqual(await list("/a"), [
      ...["/a/1 noSlot 1", "/a/b/2 noSlot 2", "/a/b/m mustCache", "/a/b/n mustCache"],
      ...["/a/open open", "/a/z mustCache"],
    ]);
    assert.deepEqual(await list("/a/1"), ["/a/1 noSlot 1"]);
    assert.deepEqual(await list("/a/z"), ["/a/z mustCache"]);
  });

  it("tells a running operation from one that lacks a worker, a rate or its data", async () => {
    write("/f");
    const reason = async () => (await list("/f"))[0];
    [startOf, progress] = [() => "now", { hasStarted: true }];
    assert.equal(await reason(), "/f inFlight");
    facts = { isThrottled: () => true };
    assert.equal(await reason(), "/f rateLimit");
    facts = { lacksWorker: () => true };
    assert.equal(await reason(), "/f busyWorkers");
    startOf = () => ({ reason: "backoff", untilMs: 4000 });
    progress = { error: "gone", errorCode: "Lost" };
    assert.equal(await reason(), "/f lostData");
    assert.match((await lineAt("/f"))!, /next attempt in 4.*; last error: gone$/);
  });

  it("hides other users' names, also in former paths and errors", async () => {
    mkdir("/private", 0o700);
    mkdir("/unlisted", 0o711);
    mkdir("/secret-name");
    for (const path of ["/private/p", "/unlisted/u", "/secret-name/f"]) write(path);
    write("/private/m", cacheOnly);
    write("/unlisted/m", cacheOnly);
    rename("secret-name", "shared");
    progress = { error: 'Cannot write "secret-name/f"', errorCode: "NoSpace" };
    assert.deepEqual(await list("/", stranger), ["/shared/f noSlot 2", "/shared noSlot 3"]);
    assert.deepEqual(await list("/unlisted", stranger), []);
    assert.deepEqual(await list("/unlisted/u", stranger), ["/unlisted/u noSlot 1"]);
    assert.match((await lineAt("/shared", stranger))!, /last error: the UFS has no space left$/);
  });

  it("names the cause at the head of a chain", async () => {
    for (const path of ["/a", "/b", "/c"]) write(path);
    const [a, b, c] = machine.pending().map(({ id }) => id);
    startOf = ({ id }) =>
      id === a
        ? { reason: "storeRefuses", untilMs: Infinity }
        : { reason: "earlierOp", op: id === c ? b! : a!, untilMs: Infinity };
    assert.match((await lineAt("/c"))!, new RegExp(`operation ${a} waits .* keeps refusing`));
  });

  describe("the age of the oldest change", () => {
    /** In whole hours, because each command takes a second. Cluster time stands still. */
    const age = async () => {
      const ageMs = await oldestChangeMs(machine.state, machine.wallSeconds * 1000);
      return ageMs && Math.floor(ageMs / 3_600_000);
    };
    /** Lets an hour pass, and drops all operations but the latest, as the leader would. */
    const saveRepeatedly = (save: (round: number) => void) => {
      for (let round = 1; round <= 5; round++) {
        machine.wallSeconds += 3600;
        save(round);
        for (const { id } of machine.pending().slice(0, -1)) machine.ufsDone(id);
      }
    };

    it("outlasts rewrites in place, and ends with an upload", async () => {
      const inode = write("/f");
      saveRepeatedly((round) => machine.done({ kind: "truncate", inode, size: 10 + round }));
      assert.equal(await age(), 5);
      machine.settle();
      assert.equal(await age(), undefined);
      machine.done({ kind: "truncate", inode, size: 1 });
      assert.equal(await age(), 0);
    });

    it("stays low if saves by rename reach the UFS, although each is replaced meanwhile", async () => {
      write("/f");
      machine.settle();
      for (let round = 0; round < 5; round++) {
        const running = machine.pending();
        machine.wallSeconds += 3600;
        write("/tmp");
        rename("tmp", "f");
        for (const { id } of running) machine.ufsDone(id, { fingerprint: `print-${id}` });
      }
      assert.equal(await age(), 0);
    });

    it("outlasts saves by rename", async () => {
      write("/f");
      saveRepeatedly(() => {
        write("/tmp");
        rename("tmp", "f");
      });
      assert.equal(await age(), 5);
    });
  });
});
