/** Tests a mount's virtual control files without mounting. */
import assert from "node:assert/strict";
import { Activity } from "../../src/fuse/activity.ts";
import { ControlFiles } from "../../src/fuse/control-files.ts";
import { systemClock } from "../../src/lib/clock.ts";
import { startWait } from "../../src/lib/waits.ts";
import { rootInodeId } from "../../src/lib/ids.ts";
import { MemoryFileSystem } from "../support/fakes/memory-file-system.ts";

const readOnly = { read: true, write: false };

describe("a mount's control files", () => {
  let below: MemoryFileSystem;
  let activity: Activity;
  let files: ControlFiles;
  const make = (hasLog: boolean) =>
    new ControlFiles(below, { activity, hasLog, more: () => ({ openFiles: 3 }) });
  const done = (operation: string, errno = 0, size = 0, name = "n", uid = 7) => {
    const [startedMs, watched] = [activity.nowMs(), activity.watch(operation, rootInodeId)];
    activity.done(operation, { startedMs, errno, size, watched }, () => ({ uid, name }));
  };
  const user = { uid: 4242, gid: 0, groups: [] };
  const linesOf = (text: Uint8Array) =>
    Buffer.from(text)
      .toString()
      .trimEnd()
      .split("\n")
      .map((line) => JSON.parse(line) as Record<string, unknown>);

  beforeEach(() => {
    below = new MemoryFileSystem();
    activity = new Activity(systemClock);
    files = make(true);
  });
  afterEach(() => activity.close());

  it("can be looked up, but are not listed in the root", async () => {
    const { inode } = await files.walk([".weir", "stats"]);
    assert.equal((await files.getStatus(inode)).mode, 0o444);
    for await (const { name } of files.list(rootInodeId)) assert.fail(name);
    const names = [];
    for await (const { name } of files.list((await files.walk([".weir"])).inode)) names.push(name);
    assert.deepEqual(names, ["accesslog", "stats"]);
    await assert.rejects(make(false).walk([".weir", "accesslog"]), { code: "NotFound" });
  });

  it("are shadowed by a real entry of the same name", async () => {
    await below.mkdir(rootInodeId, ".weir", { mode: 0o700, uid: 1, gid: 1 });
    assert.equal((await files.lookup(rootInodeId, ".weir")).mode, 0o700);
    await assert.rejects(files.walk([".weir", "stats"]), { code: "NotFound" });
  });

  it("are read-only", async () => {
    const { inode } = await files.walk([".weir", "stats"]);
    const parent = (await files.walk([".weir"])).inode;
    for (const change of [
      () => files.open(inode, { read: true, write: true }),
      () => files.truncate(inode, 0),
      () => files.unlink(parent, "stats"),
      () => files.mkdir(parent, "new", { mode: 0, uid: 0, gid: 0 }),
      () => files.rename({ parent, name: "stats" }, { parent: rootInodeId, name: "s" }),
    ]) {
      await assert.rejects(change(), { code: "ReadOnly" });
    }
  });

  it("count operations, their errors and bytes", async () => {
    done("read", 0, 100);
    done("read", -5, 100);
    done("write", 0, 7);
    const handle = await files.open((await files.walk([".weir", "stats"])).inode, readOnly);
    const [mount, ...operations] = linesOf(await handle.read(0, 65_536));
    const { readBytes, writtenBytes, openFiles } = mount!;
    assert.deepEqual([readBytes, writtenBytes, openFiles], [100, 7, 3]);
    assert.deepEqual(
      operations.map(({ operation, count, errors }) => [operation, count, errors]),
      [
        ["read", 2, 1],
        ["write", 1, 0],
      ],
    );
  });

  it("give another user a log of only that user's calls, in a few copies at most", async () => {
    const { inode } = await files.walk([".weir", "accesslog"]);
    const open = () => files.as(user).open(inode, readOnly);
    const [own] = await Promise.all(Array.from({ length: 8 }, open));
    await assert.rejects(open(), { code: "Busy" });
    const all = await files.open(inode, readOnly);
    for (const uid of [0, 7, user.uid]) done("lookup", 0, 0, "n", uid);
    const uidsIn = async (log: typeof all) =>
      linesOf(await log.read(0, 65_536)).map(({ uid }) => uid);
    assert.deepEqual([await uidsIn(own!), await uidsIn(all)], [[user.uid], [0, 7, user.uid]]);
  });

  it("do not divide the time of calls that no reader may see", () => {
    activity.openLog(user);
    const outcome = { startedMs: activity.nowMs(), errno: 0, size: 0 };
    const watched = { ...activity.watch("read", rootInodeId)!, times: () => assert.fail() };
    activity.done("read", { ...outcome, watched }, () => ({ uid: 7 }));
    assert.match(activity.stats({}), /"read"/);
  });

  it("have the kernel keep others from the log if it hides who they are", async () => {
    const options = { activity, hasLog: true, hidesCallers: true, more: () => ({}) };
    const hiding = new ControlFiles(below, options);
    const { inode, mode } = await hiding.walk([".weir", "accesslog"]);
    assert.deepEqual([mode, (await hiding.getStatus(inode)).mode], [0o400, 0o400]);
  });

  it("trace nothing once the last reader of the log is gone", () => {
    const [first, second] = [activity.openLog("superuser"), activity.openLog(user)];
    first.close();
    assert.notEqual(startWait(), undefined);
    second.close();
    assert.equal(startWait(), undefined);
    assert.deepEqual([activity.watch("read", rootInodeId), activity.traced], [undefined, []]);
  });

  it("log operations since open in a bounded buffer, and count dropped lines", async () => {
    done("open");
    const log = await files.open((await files.walk([".weir", "accesslog"])).inode, readOnly);
    const waiting = log.read(0, 65_536);
    done("unlink", -2);
    const [line] = linesOf(await waiting);
    const { operation, result, uid, name } = line!;
    assert.deepEqual([operation, result, uid, name], ["unlink", "ENOENT", 7, "n"]);

    const long = "n".repeat(10_000);
    for (let i = 0; i < 200; i++) done("lookup", 0, 0, long);
    const kept = linesOf(await log.read(0, 2 ** 21));
    done("read");
    const [lost, next] = linesOf(await log.read(0, 2 ** 21));
    assert.ok(kept.length < 200);
    assert.equal(lost!["lostLines"], 200 - kept.length);
    assert.equal(next!["operation"], "read");

    const last = log.read(0, 100);
    await log.close();
    assert.equal((await last).length, 0);
  });
});
