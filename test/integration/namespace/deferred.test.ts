/** `DeferredFiles` on a real cluster. Its model is a client that commits every call at once. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdir, mkdtemp, readFile, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import * as fc from "fast-check";
import { WeirClient } from "../../../src/client/client.ts";
import { DeferredFiles } from "../../../src/client/deferred-writes/deferred-files.ts";
import { sleep, systemClock } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { type InodeId, rootInodeId, type SessionId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { CallRunner, fileCall, treeOf } from "../support/file-calls.ts";

const owner = { mode: 0o777, uid: 0, gid: 0, exclusive: true };

describe("deferred changes", function () {
  this.timeout(300_000);
  let cluster: LocalCluster;
  let other: WeirClient;
  const clients: WeirClient[] = [];
  let count = 0;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-deferred-"));
    cluster = await LocalCluster.start({ directory, masters: 1, startTimeoutMs: 60_000 });
    other = await WeirClient.connect({ config: cluster.config, logger, name: "other" });
  });
  afterEach(() => Promise.all(clients.splice(0).map((each) => each.close())));
  after(async () => {
    await other?.close();
    await cluster?.close();
    // Node cannot remove paths that exceed PATH_MAX.
    execFileSync("rm", ["-rf", cluster.directory]);
  });

  /** The layer's timers fire only in `tick`. With `isDeaf`, it is not told of recalls. */
  async function mount({ deferCommits = false, isDeaf = false, operationTimeoutMs = 30_000 }) {
    let session: SessionId;
    const config = { ...cluster.config, client: { ...cluster.config.client, operationTimeoutMs } };
    const client = await WeirClient.connect({
      config,
      logger,
      name: "holder",
      leases: true,
      onSession: (ticket) => (session = ticket.session),
    });
    clients.push(client);
    const leases = client.inodes.leases!;
    if (isDeaf) leases.table.beforeRelease = () => undefined;
    const timers = new Set<() => void>();
    const after = (_delayMs: number, callback: () => void) => {
      timers.add(callback);
      return () => void timers.delete(callback);
    };
    const clock = { ...systemClock, monotonicMs: () => 0, after };
    const files = DeferredFiles.over(client.inodes, {
      clock,
      logger,
      deferCommits,
      operationTimeoutMs,
    });
    const create = async (parent: InodeId, name: string, content: string) => {
      const handle = await files.create(parent, name, owner);
      await handle.write(0, Buffer.from(content));
      return handle;
    };
    const lease = (inode: InodeId) =>
      eventually("the lease", () => leases.acquire(inode, "exclusive"));
    return {
      client,
      files,
      create,
      lease,
      put: async (parent: InodeId, name: string, content: string) =>
        (await create(parent, name, content)).close(),
      tick: () => [...timers].forEach((each) => each()),
      expire: () => other.endSession({ session, clientName: "holder" }),
      directory: async () => {
        const name = `top-${count++}`;
        const { inode } = await files.mkdir(rootInodeId, name, owner);
        await lease(inode);
        return { top: inode, path: `/${name}` };
      },
    };
  }
  const read = (path: string) => text(other.readFile(path));

  for (const deferCommits of [false, true]) {
    it(`answer like a client that defers nothing, deferCommits=${deferCommits}`, async () => {
      const { files, directory, tick } = await mount({ deferCommits });
      const calls = fc.array(fileCall, { maxLength: 40, size: "max" });
      const property = fc.property(calls, async (calls) => {
        const { top } = await directory();
        const modelTop = (await other.mkdir(`/model-${count++}`, owner)).inode;
        await files.mkdir(top, "d", owner);
        await other.inodes.mkdir(modelTop, "d", owner);
        const [real, model] = [new CallRunner(files, top), new CallRunner(other.inodes, modelTop)];
        const [seen, expected]: [unknown[], unknown[]] = [[], []];
        for (const call of calls) {
          seen.push([call.kind, await real.run(call)]);
          if (call.byte % 11 === 10) tick();
        }
        for (const call of calls) expected.push([call.kind, await model.run(call)]);
        seen.push(await real.closeAll(), await treeOf(other.inodes, top));
        expected.push(await model.closeAll(), await treeOf(other.inodes, modelTop));
        await files.close();
        assert.deepEqual(seen, expected);
      });
      await fc.assert(property, { numRuns: 40 });
    });

    it(`commit an open file at a recall and by age, deferCommits=${deferCommits}`, async () => {
      const { client, create, directory, tick } = await mount({ deferCommits });
      const { top, path } = await directory();
      const aged = await create(top, "aged", "old");
      await assert.rejects(client.stat(`${path}/aged`), { code: "NotFound" });
      await eventually("the commit", () => {
        tick();
        return aged.state?.isDirty === false;
      });
      const recalled = await create(top, "recalled", "one");
      await assert.rejects(other.inodes.create(top, "recalled", owner), { code: "AlreadyExists" });
      assert.equal(await read(`${path}/recalled`), "one");
      await recalled.write(3, Buffer.from("two"));
      await Promise.all([aged.close(), recalled.close()]);
      assert.equal(await read(`${path}/recalled`), "onetwo");
    });
  }

  it("leave other new files buffered while an entry of their directory changes", async () => {
    const { client, files, create, put, directory } = await mount({});
    const { top, path } = await directory();
    await put(top, "tmp", "first");
    await put(top, "old", "replaced");
    const open = await create(top, "open", "second");
    await files.rename({ parent: top, name: "tmp" }, { parent: top, name: "old" });
    await files.mkdir(top, "d", owner);
    await files.unlink(top, "old");
    await assert.rejects(client.stat(`${path}/open`), { code: "NotFound" });
    const shown = await files.getStatus(top);
    await open.close();
    const { size, nlink, mtime } = await other.stat(path);
    assert.deepEqual([shown.size, shown.nlink, shown.mtime], [size, nlink, mtime]);
    assert.equal(await read(`${path}/open`), "second");
  });

  it("queue the link and unlink of a new file, and its rename once it is persisted", async () => {
    const { client, files, put, directory, lease } = await mount({ deferCommits: true });
    const { top, path } = await directory();
    await put(top, "tmp", "text");
    const { inode } = await files.link((await files.lookup(top, "tmp")).inode, top, "a");
    await files.unlink(top, "tmp");
    await assert.rejects(client.stat(`${path}/a`), { code: "NotFound" });
    const { ctime } = await files.getStatus(inode);
    await files.syncDirectory(top);
    assert.deepEqual(client.inodes.leases!.status(inode)?.ctime, ctime);
    await client.inodes.waitPersisted(inode);
    await lease(top);
    await files.rename({ parent: top, name: "a" }, { parent: top, name: "b" });
    await assert.rejects(client.stat(`${path}/b`), { code: "NotFound" });
    assert.equal(await read(`${path}/b`), "text");
    await files.close();
  });

  it("queue the chmod of a committed file, unless it is open for writing or persisted", async () => {
    const { client, files, put, directory, lease } = await mount({ deferCommits: true });
    const { top, path } = await directory();
    const isQueued = async (inode: InodeId, mode: number) => {
      await lease(top);
      await files.setAttributes(inode, { mode });
      return (await client.inodes.fetchStatus(inode)).mode !== mode;
    };
    await (await files.create(top, "cached", { ...owner, writeType: "MUST_CACHE" })).close();
    const { inode } = await files.lookup(top, "cached");
    for (const write of [true, false]) {
      const handle = await files.open(inode, { read: true, write });
      assert.equal(await isQueued(inode, write ? 0o700 : 0o600), !write);
      await handle.close();
    }
    await put(top, "stored", "text");
    await files.commitAll();
    const stored = await files.lookup(top, "stored");
    await client.inodes.waitPersisted(stored.inode);
    assert.equal(await isQueued(stored.inode, 0o640), false);
    assert.equal(await isQueued(inode, 0o400), true);
    assert.equal((await other.stat(`${path}/cached`)).mode, 0o400);
    await files.close();
  });

  it("keep both files if the name was taken after the lease was lost", async () => {
    const { create, directory } = await mount({ isDeaf: true });
    const { top, path } = await directory();
    const handle = await create(top, "f", "ours");
    await other.writeFile(`${path}/f`, Buffer.from("theirs"));
    await assert.rejects(handle.flush(), { code: "Lost", message: /"\.f\.conflict-1/ });
    await assert.rejects(handle.close(), { code: "Lost" });
    assert.deepEqual(
      [await read(`${path}/f`), await read(`${path}/.f.conflict-1`)],
      ["theirs", "ours"],
    );
  });

  it("remove no file that another client changed, and none after a failure", async () => {
    const { files, put, directory } = await mount({ deferCommits: true, isDeaf: true });
    const { top, path } = await directory();
    for (const name of ["a", "b"]) await put(top, name, "ours");
    await files.syncDirectory(top);
    for (const name of ["a", "b"]) await files.unlink(top, name);
    await other.writeFile(`${path}/a`, Buffer.from("theirs"));
    await assert.rejects(files.syncDirectory(rootInodeId), { code: "Lost" });
    await assert.rejects(files.syncDirectory(top), { code: "Lost" });
    await files.syncDirectory(top);
    assert.deepEqual([await read(`${path}/a`), await read(`${path}/b`)], ["theirs", "ours"]);
  });

  it("do not rename over a name that was taken after the lease was lost", async () => {
    const { files, put, directory } = await mount({ deferCommits: true, isDeaf: true });
    const { top, path } = await directory();
    await put(top, "new", "ours");
    await files.rename({ parent: top, name: "new" }, { parent: top, name: "f" });
    await other.writeFile(`${path}/f`, Buffer.from("theirs"));
    await assert.rejects(files.syncDirectory(top), { code: "Lost" });
    assert.deepEqual([await read(`${path}/f`), await read(`${path}/new`)], ["theirs", "ours"]);
  });

  it("keep queued files when the session has ended", async () => {
    const { files, put, directory, expire } = await mount({ deferCommits: true, isDeaf: true });
    const { top, path } = await directory();
    await put((await files.mkdir(top, "d", owner)).inode, "f", "kept");
    await expire();
    await assert.rejects(files.syncDirectory(top), { code: "Lost" });
    assert.equal(await read(`${path}/d/f`), "kept");
  });

  it("keep the permissions of what they create again", async () => {
    const { files, put, directory, expire } = await mount({ deferCommits: true, isDeaf: true });
    const { top, path } = await directory();
    await files.setAttributes(top, { mode: 0o750 });
    const { inode } = await files.mkdir(top, "d", owner);
    await files.setAttributes(inode, { mode: 0o700 });
    await put(inode, "f", "secret");
    await files.setAttributes((await files.lookup(inode, "f")).inode, { mode: 0o600 });
    await expire();
    await assert.rejects(files.syncDirectory(top), { code: "Lost" });
    const modes = ["", "/d", "/d/f"].map(async (each) => (await other.stat(path + each)).mode);
    assert.deepEqual(await Promise.all(modes), [0o750, 0o700, 0o600]);
  });

  describe("after a queued file has lost its data", () => {
    /** Queues a file that no worker accepts, and creates `old` in a directory without a lease. */
    async function failingCopy() {
      const { client, files, put, directory } = await mount({ deferCommits: true });
      const { top } = await directory();
      const old = { parent: rootInodeId, name: `old-${count++}` };
      await other.writeFile(`/${old.name}`, Buffer.from("precious"));
      const { inode } = await files.lookup(old.parent, old.name);
      const { commits } = client.inodes.patient;
      const commitInOrder = commits.commitInOrder.bind(commits);
      commits.commitInOrder = async ([file]) => {
        commits.commitInOrder = commitInOrder;
        assert.ok(file?.kind === "createFile");
        await commitInOrder([{ ...file, data: new Uint8Array() }]);
        return { statuses: [], error: new WeirError("NoSpace", "the tiers are full") };
      };
      await put(top, "copy", "precious");
      return { files, old, inode, copy: { parent: top, name: "copy" } };
    }
    type Call = (setup: Awaited<ReturnType<typeof failingCopy>>) => Promise<unknown>;
    const calls: Record<string, Call> = {
      "a waiting rename": ({ files, copy, old }) => files.rename(copy, old),
      "a later rename": ({ files, copy, old }) =>
        files.commitAll().then(() => files.rename(copy, old)),
      "a waiting unlink": ({ files, old }) => files.unlink(old.parent, old.name),
      "a later unlink": ({ files, old }) =>
        files.commitAll().then(() => files.unlink(old.parent, old.name)),
      "a later ftruncate": async ({ files, inode }) => {
        await files.commitAll();
        const handle = await files.open(inode, { read: false, write: true });
        await handle.truncate(0).finally(() => handle.close());
      },
      "a waiting truncate": ({ files, inode }) => files.truncate(inode, 0),
      "a waiting O_TRUNC": ({ files, inode }) =>
        files.open(inode, { read: false, write: true, truncate: true }),
    };
    for (const [name, call] of Object.entries(calls)) {
      it(`${name} does not destroy the original`, async () => {
        const setup = await failingCopy();
        const { files, old, copy } = setup;
        await assert.rejects(call(setup), { code: "Lost" });
        assert.equal(await read(`/${old.name}`), "precious");
        await files.unlink(copy.parent, copy.name);
        await assert.rejects(files.close(), { code: "NoSpace" });
      });
    }

    it("neither a queued nor a later link publishes the empty file", async () => {
      const { files, copy } = await failingCopy();
      const { inode } = await files.lookup(copy.parent, copy.name);
      await files.link(inode, copy.parent, "queued");
      await files.commitAll();
      await assert.rejects(files.lookup(copy.parent, "queued"), { code: "NotFound" });
      await assert.rejects(files.link(inode, copy.parent, "later"), { code: "Lost" });
    });

    for (const synced of ["its directory", "the mount point"]) {
      it(`removals resume after an fsync of ${synced}, but not of another directory`, async () => {
        const { files, old, copy } = await failingCopy();
        const unrelated = await other.mkdir(`/unrelated-${count++}`, owner);
        await assert.rejects(files.syncDirectory(unrelated.inode), { code: "NoSpace" });
        await assert.rejects(files.unlink(old.parent, old.name), { code: "Lost" });
        const directory = synced === "its directory" ? copy.parent : rootInodeId;
        await assert.rejects(files.syncDirectory(directory), { code: "NoSpace" });
        await files.unlink(old.parent, old.name);
      });
    }
  });

  it("check the UFS before an append creates a name in a directory that Weir did not create", async () => {
    const { files, client, lease, put } = await mount({ deferCommits: true });
    const outside = await mkdtemp(join(cluster.directory, "outside-"));
    await other.mounts.add("/outside", `file://${outside}`);
    const { inode } = await client.stat("/outside");
    await lease(inode);
    await put(inode, "free", "ours");
    await assert.rejects(client.stat("/outside/free"), { code: "NotFound" });
    await writeFile(join(outside, "taken"), "theirs");
    const options = { ...owner, exclusive: false, append: true, keepsContent: true };
    const handle = await files.create(inode, "taken", options);
    assert.equal(handle.size, "theirs".length);
    await handle.close();
    await files.close();
  });

  it("commit a link and a rename whose listing has expired in the queue", async () => {
    const { files, client, lease, put } = await mount({ deferCommits: true });
    const outside = await mkdtemp(join(cluster.directory, "expired-"));
    const syncIntervalMs = 4000;
    await other.mounts.add("/expired", `file://${outside}`);
    await other.policies.set("/expired", { syncIntervalMs });
    const { inode: parent } = await client.stat("/expired");
    // An idle lease would commit the queue early.
    client.inodes.leases!.table.releaseIdle = () => undefined;
    await lease(parent);
    for (const name of ["a", "b"]) await put(parent, name, "ours");
    await files.link((await files.lookup(parent, "a")).inode, parent, "linked");
    await files.rename({ parent, name: "b" }, { parent, name: "renamed" });
    await sleep(syncIntervalMs + 500);
    const taken = ["linked", "renamed"].map((name) => join(outside, name));
    for (const path of taken) await writeFile(path, "theirs");
    await files.close();
    await eventually(
      "write-back",
      async () => (await other.mounts.get("/expired")).pendingOps === 0,
    );
    for (const path of taken) assert.equal(await readFile(path, "utf8"), "theirs");
  });

  for (const call of ["link", "rename"]) {
    it(`refuse a ${call} between disks, also under a lease that predates one [needs: root]`, async () => {
      const { files, client, lease, put } = await mount({ deferCommits: true });
      const outside = await mkdtemp(join(cluster.directory, "disks-"));
      const disk = join(outside, "below/disk");
      for (const path of [disk, join(outside, "plain")]) await mkdir(path, { recursive: true });
      await other.mounts.add(`/${call}`, `file://${outside}`);
      const leased = async (path: string) => {
        const { inode } = await client.stat(`/${call}/${path}`);
        await lease(inode);
        return inode;
      };
      const early = await leased("plain");
      execFileSync("mount", ["-t", "tmpfs", "none", disk]);
      try {
        const late = await leased("below/disk");
        for (const [from, to] of [
          [early, late],
          [late, early],
        ] as const) {
          await put(from, "f", "text");
          const result =
            call === "link"
              ? files.link((await files.lookup(from, "f")).inode, to, "g")
              : files.rename({ parent: from, name: "f" }, { parent: to, name: "g" });
          await assert.rejects(result, { code: "CrossMount" });
        }
        await files.close();
      } finally {
        execFileSync("umount", ["-l", disk]);
      }
    });
  }

  it("refuse a path that is too deep at the call", async () => {
    const { files, directory } = await mount({ deferCommits: true });
    let { top } = await directory();
    const descend = async () => {
      for (let i = 0; i < 40; i++) top = (await files.mkdir(top, "d".repeat(250), owner)).inode;
    };
    await assert.rejects(descend, { code: "NameTooLong" });
    await files.close();
  });

  it("stay queued through an outage that is longer than the operation timeout", async () => {
    const operationTimeoutMs = 3000;
    const { files, put, directory, tick } = await mount({ deferCommits: true, operationTimeoutMs });
    const { top, path } = await directory();
    await put(top, "f", "kept");
    await cluster.masters[0]!.kill();
    const ticking = setInterval(tick, operationTimeoutMs);
    try {
      for (let i = 0; i < 3; i++)
        await assert.rejects(files.syncDirectory(top), { code: "DeadlineExceeded" });
    } finally {
      clearInterval(ticking);
      cluster.masters[0]!.start();
    }
    await eventually("the commit", () => files.commitAll().then(() => true), 60_000);
    await files.close();
    assert.equal(await read(`${path}/f`), "kept");
  });
});
