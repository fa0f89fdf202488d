/** Tests that a waiting client gets the write lease whether or not its owner cooperates. */
import assert from "node:assert/strict";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { WeirClient } from "../../../src/client/client.ts";
import type { FileHandle } from "../../../src/client/file-system.ts";
import type { WeirError } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { TestSession } from "../support/master-cluster.ts";
import { weirJson } from "../support/weir-command.ts";

interface Members {
  readonly members: readonly { readonly name: string; readonly isLeader: boolean }[];
}

describe("The write lease", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  const clients: WeirClient[] = [];
  let holder: ControlledProcess | undefined;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-lease-"));
    cluster = await LocalCluster.start({ directory, masters: 3, workers: 1 });
  });
  afterEach(async () => {
    await holder?.kill();
    holder = undefined;
    await Promise.all(clients.splice(0).map((client) => client.close()));
  });
  after(async () => {
    await cluster.close();
    await rm(directory, { recursive: true, force: true });
  });

  async function connect(name: string): Promise<WeirClient> {
    const client = await WeirClient.connect({ config: cluster.config, logger: silentLogger, name });
    clients.push(client);
    return client;
  }

  /** Starts a process that writes `text` to the file without committing it. */
  async function hold(path: string, text: string): Promise<() => Promise<string[]>> {
    const logPath = join(directory, "holder.log");
    const program = fileURLToPath(new URL("held-file.ts", import.meta.url));
    holder = new ControlledProcess({
      name: "holder",
      command: process.execPath,
      logPath,
      environment: {},
      args: ["--import", "tsx", program, cluster.configPath, path, text],
    });
    holder.start();
    await holder.ready();
    return () =>
      eventually("the holder to end", async () => {
        const line = /^ENDED (.*)$/m.exec(await readFile(logPath, "utf8"));
        return line === null ? undefined : (JSON.parse(line[1]!) as string[]);
      });
  }

  /** Kills and restarts the leader. */
  async function restartLeader(): Promise<void> {
    const { members } = await weirJson<Members>(cluster.configPath, "cluster", "members");
    const { name } = members.find((member) => member.isLeader)!;
    const leader = cluster.masters.find((master) => master.name === name)!;
    await leader.kill();
    leader.start();
    await leader.ready();
  }

  async function contentOf(client: WeirClient, path: string): Promise<string> {
    const parts: Uint8Array[] = [];
    for await (const part of client.readFile(path)) parts.push(part);
    return Buffer.concat(parts).toString();
  }

  it("passes back and forth between active writers without losing data", async () => {
    const [a, b] = [await connect("a"), await connect("b")];
    await a.writeFile("/shared", Buffer.from(""), {});
    const [first, second] = [await a.open("/shared", "r+"), await b.open("/shared", "r+")];
    for (let round = 0; round < 3; round++) {
      await first.write(2 * round, Buffer.from("a"));
      // Without a recall, the first client would keep its lease as long as it writes.
      await second.write(2 * round + 1, Buffer.from("b"));
    }
    await Promise.all([first.close(), second.close()]);
    assert.equal(await contentOf(a, "/shared"), "ababab");
  });

  describe("is released without restoring an mtime", () => {
    const path = "/timed";
    const [early, later] = [
      { sec: 42, nsec: 0 },
      { sec: 4242, nsec: 0 },
    ];

    /** Writes to the file, runs `use`, closes the file and returns its mtime. */
    async function timeAfter(use: (own: WeirClient, file: FileHandle) => Promise<void>) {
      const own = await connect("own");
      await own.writeFile(path, Buffer.from(""), {});
      const file = await own.open(path, "r+");
      await file.write(0, Buffer.from("some bytes"));
      await use(own, file);
      await file.close();
      return (await (await connect("looking")).stat(path)).mtime;
    }

    it("that a truncate has superseded", async () => {
      const mtime = await timeAfter(async (own, file) => {
        await own.setAttributes(path, { mtime: early });
        await file.truncate(4);
      });
      assert.notDeepEqual(mtime, early);
    });

    for (const when of ["never", "before", "after"]) {
      it(`that another client changed after a sync (writer sets mtime: ${when})`, async () => {
        const other = await connect("other");
        const mtime = await timeAfter(async (own, file) => {
          if (when === "before") await own.setAttributes(path, { mtime: early });
          await file.sync();
          if (when === "after") await own.setAttributes(path, { mtime: early });
          await other.setAttributes(path, { mtime: later });
        });
        assert.deepEqual(mtime, later);
      });
    }
  });

  it("is revoked from a paused client, whose later commits fail permanently", async () => {
    const client = await connect("a");
    await client.writeFile("/held", Buffer.from("before"), {});
    const ended = await hold("/held", "STALE");
    holder!.pause();
    const handle = await client.open("/held", "r+");
    await handle.write(0, Buffer.from("after!"));
    await handle.close();
    holder!.resume();
    holder!.signal("SIGUSR2");
    assert.deepEqual(await ended(), ["LeaseLost", "LeaseLost"]);
    assert.equal(await contentOf(client, "/held"), "after!");
  });

  it("keeps its queue across a change of leader, and skips a waiter that stays away", async () => {
    const client = await connect("a");
    await client.writeFile("/turns", Buffer.from(""), {});
    const { inode } = await client.stat("/turns");
    const owner = await TestSession.open(client.masters);
    const absent = await TestSession.open(client.masters);
    const { writeId } = await owner.do({ kind: "lease", inode });
    const place = () =>
      absent.do({ kind: "lease", inode }).then(
        () => assert.fail("the lease was granted"),
        (error: unknown) => (error as WeirError).queued!.wait,
      );
    const before = await place();
    const handle = await client.open("/turns", "r+");
    const writing = handle.write(0, Buffer.from("after")).then(() => handle.close());
    await restartLeader();
    assert.equal(await place(), before);
    await owner.do({ kind: "releaseLease", inode, writeId: writeId! });
    await writing;
    assert.equal(await contentOf(client, "/turns"), "after");
  });

  it("is revoked from a paused client even if the leader dies during the recall", async () => {
    const client = await connect("a");
    await client.writeFile("/failover", Buffer.from("before"), {});
    const ended = await hold("/failover", "STALE");
    holder!.pause();
    const handle = await client.open("/failover", "r+");
    const writing = handle.write(0, Buffer.from("after!")).then(() => handle.close());
    await restartLeader();
    await writing;
    holder!.resume();
    holder!.signal("SIGUSR2");
    assert.deepEqual(await ended(), ["LeaseLost", "LeaseLost"]);
    assert.equal(await contentOf(client, "/failover"), "after!");
  });
});
