import assert from "node:assert/strict";
import { type ErrorCode, WeirError } from "../../../src/lib/errors.ts";
import { type MountId, rootInodeId } from "../../../src/lib/ids.ts";
import { checkUfs, ufsToCheck } from "../../../src/master/ufs-sync/mount-check.ts";
import type { ClientCommand } from "../../../src/rpc/protocol/client-commands.ts";
import { type Task, unmountedId } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { LeaderFixture, obey } from "../support/leader-fixture.ts";

const never = new AbortController().signal;
const mount = {
  kind: "mount" as const,
  parent: rootInodeId,
  name: "m",
  uri: "file:///data",
  readOnly: true,
  options: { key: "value" },
};

const mountUpdate = (id: MountId) => ({
  kind: "updateMount" as const,
  mount: id,
  set: {},
  unset: [],
  readOnly: undefined,
  shared: undefined,
  overlap: undefined,
});

describe("the UFS check before mounting", () => {
  let fixture: LeaderFixture;
  let asked: Task[];

  beforeEach(() => {
    fixture = new LeaderFixture();
    asked = [];
  });
  afterEach(() => fixture.end());

  const check = async (of: ClientCommand = mount) => {
    const { machine, dispatcher } = fixture;
    const wanted = ufsToCheck(machine.state, of);
    if (wanted === undefined) return;
    await checkUfs({ reader: machine.state, dispatcher, clock: fixture.clock }, wanted, never);
  };
  const withWorker = (answer: (task: Task) => TaskResult) => {
    fixture.worker("w", (task) => {
      asked.push(task);
      return answer(task);
    });
  };
  const refused = (promise: Promise<void>, code: ErrorCode, message: RegExp) =>
    assert.rejects(promise, (thrown) => {
      assert(thrown instanceof WeirError);
      assert.equal(thrown.code, code);
      assert.match(thrown.message, message);
      return true;
    });

  it("lists the root once on a worker, without a mount id", async () => {
    withWorker(obey);
    await check();
    const { uri, readOnly, options } = mount;
    const target = { id: unmountedId, uri, readOnly, options };
    const [task] = asked;
    assert(asked.length === 1 && task?.kind === "listDirectory");
    assert.deepEqual([task.mount, task.path, task.limit], [target, "", 0]);
  });

  it("fails with the UFS error", async () => {
    const message = 'Cannot use file:///data: there is nothing at "/data"';
    withWorker(({ taskId }) => ({ kind: "failed", taskId, code: "NotFound", message }));
    await refused(check(), "NotFound", /^there is nothing at "\/data"$/);
  });

  it("fails without a worker, and says how to start one", async () => {
    await refused(check(), "Unavailable", /no worker is registered .*: weir worker/);
  });

  it("leaves invalid addresses and duplicate mounts to the state machine", async () => {
    withWorker(obey);
    await check({ ...mount, uri: "ftp://x" });
    fixture.machine.done(mount);
    await check();
    assert.deepEqual(asked, []);
  });

  it("rechecks a mount with its new options", async () => {
    withWorker(obey);
    const id = fixture.machine.done(mount).mount!;
    const update = { ...mountUpdate(id), set: { other: "2" }, unset: ["key"] };
    await check(update);
    const [task] = asked;
    assert(asked.length === 1 && task?.kind === "listDirectory");
    assert.deepEqual(task.mount, {
      id: unmountedId,
      uri: mount.uri,
      readOnly: true,
      options: { other: "2" },
    });
  });

  it("is skipped if the options are unchanged", async () => {
    withWorker(obey);
    const id = fixture.machine.done(mount).mount!;
    await check({ ...mountUpdate(id), set: { key: "value" }, readOnly: true });
    await check(mountUpdate(77 as MountId));
    assert.deepEqual(asked, []);
  });
});
