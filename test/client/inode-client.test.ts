import assert from "node:assert/strict";
import type { InodeClient } from "../../src/client/inode-client.ts";
import { createInodeClient } from "../../src/client/wiring.ts";
import { MetadataCache } from "../../src/client/metadata/cache.ts";
import { Session } from "../../src/client/session/session.ts";
import { systemClock } from "../../src/lib/clock.ts";
import { loadConfig } from "../../src/lib/config/config.ts";
import { WeirError } from "../../src/lib/errors.ts";
import type {
  InodeId,
  LineageId,
  Position,
  SessionId,
  WorkerId,
  WriteId,
} from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import type { ClientCommand } from "../../src/rpc/protocol/client-commands.ts";
import type { CommandResult } from "../../src/rpc/protocol/command-result.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import type { Extent, FileLayout } from "../../src/rpc/protocol/types/layouts.ts";
import type { FileStatus } from "../../src/rpc/protocol/namespace.ts";
import { RpcServer } from "../../src/rpc/tcp/server.ts";
import { MemoryBlocks } from "../support/fakes/memory-blocks.ts";
import { Weir } from "../../src/client/sdk.ts";
import type { WeirClient } from "../../src/client/client.ts";

const inode = 5 as InodeId;
const blockSizeBytes = 1000;
const holders = [1, 2] as WorkerId[];
const epoch = { sec: 1, nsec: 0 };

/** An in-memory master with a single file, served over real RPC. */
class OneFileMaster {
  status = {
    inode,
    kind: "file",
    mode: 0o644,
    uid: 0,
    gid: 0,
    size: 0,
    nlink: 1,
    atime: epoch,
    mtime: epoch,
    ctime: epoch,
    version: 1,
    mountId: 1,
    persistence: "none",
    loaded: false,
    writeType: "MUST_CACHE",
    mountPoint: false,
  } as FileStatus;
  extents: Extent[] = [];
  lease: WriteId | undefined;
  /** If set, layout requests fail with this error. */
  layoutFailure: WeirError | undefined;
  #index = 10;
  #rpc!: RpcServer;

  async start(): Promise<number> {
    this.#rpc = await RpcServer.listen({ host: "127.0.0.1", port: 0, logger: silentLogger });
    const rpc = this.#rpc;
    const session = 1 as SessionId;
    rpc.handle(masterApi.openSession, async () => ({ session, timeoutMs: 60_000 }));
    rpc.handle(masterApi.keepSession, async () => ({}));
    rpc.handle(masterApi.closeSession, async () => ({}));
    rpc.handle(masterApi.getStatus, async () => ({
      appliedIndex: this.#index,
      status: this.status,
    }));
    rpc.handle(masterApi.layout, async ({ length }) => {
      if (this.layoutFailure !== undefined && length > 0) throw this.layoutFailure;
      return { appliedIndex: this.#index, layout: this.#layout() };
    });
    rpc.handle(masterApi.workerChanges, () => ({
      at: { epoch: 1, version: 1 },
      dirtyBytes: [],
      rows: holders.map((id) => ({
        id,
        uuid: `uuid-${id}`,
        host: "here",
        address: "127.0.0.1:1",
        state: "live" as const,
        tiers: [],
        silentMs: 0,
      })),
    }));
    rpc.handle(masterApi.mutate, async ({ commands }) => {
      const index = ++this.#index;
      const results = commands.map((command, place) => this.#apply(command, index * 1024 + place));
      return { position: (index * 1024) as Position, results };
    });
    return rpc.port;
  }

  async stop(): Promise<void> {
    await this.#rpc.close();
  }

  #apply(command: ClientCommand, position: number): CommandResult {
    if (!isOfContent(command)) throw new Error(`unexpected ${command.kind}`);
    switch (command.kind) {
      case "lease":
        this.lease ??= position as WriteId;
        return { ok: true, writeId: this.lease, status: this.status };
      case "truncate":
        this.extents = this.extents
          .filter((each) => each.fileOffset < command.size)
          .map((each) => ({
            ...each,
            length: Math.min(each.length, command.size - each.fileOffset),
          }));
        return command.size === this.status.size
          ? { ok: true, status: this.status }
          : this.#next(command.size);
      case "commit":
        if (command.writeId !== this.lease) return { ok: false, code: "LeaseLost", detail: "over" };
        if (command.baseVersion !== this.status.version) {
          return { ok: false, code: "VersionConflict", detail: "it moved on" };
        }
        if (command.release) this.lease = undefined;
        if (command.extents.length === 0) return { ok: true, status: this.status };
        // These tests never overwrite part of an extent.
        this.extents = [
          ...this.extents.filter(
            ({ fileOffset, length }) => fileOffset + length <= command.extents[0]!.fileOffset,
          ),
          ...command.extents,
        ];
        return this.#next(command.size);
      case "releaseLease":
        if (command.writeId === this.lease) this.lease = undefined;
        return { ok: true, status: this.status };
    }
  }

  #next(size: number): CommandResult {
    this.status = { ...this.status, size, version: this.status.version + 1 };
    return { ok: true, status: this.status };
  }

  #layout(): FileLayout {
    const segments = this.extents.map(({ fileOffset, length, writeId, blockIndex, offset }) => ({
      fileOffset,
      length,
      block: { writeId, blockIndex, offset, length: offset + length },
      locations: holders,
    }));
    return { status: this.status, blockSizeBytes, segments, ufs: undefined };
  }
}

type OfContent = Extract<ClientCommand, { kind: "lease" | "truncate" | "commit" | "releaseLease" }>;

function isOfContent(command: ClientCommand): command is OfContent {
  return ["lease", "truncate", "commit", "releaseLease"].includes(command.kind);
}

const common = { clock: systemClock, logger: silentLogger };

describe("the inode client", () => {
  let master: OneFileMaster;
  let blocks: MemoryBlocks;
  let masters: MasterConnection;
  let client: InodeClient;
  const sessions: Session[] = [];

  beforeEach(async () => {
    master = new OneFileMaster();
    const port = await master.start();
    masters = new MasterConnection({ ...common, masters: [{ host: "127.0.0.1", port }] });
    blocks = new MemoryBlocks(blockSizeBytes);
    client = connect();
  });

  function connect(cache = new MetadataCache(systemClock)): InodeClient {
    const operationTimeoutMs = 5000;
    const session = new Session({ ...common, masters, clientName: "test", operationTimeoutMs });
    sessions.push(session);
    const config = loadConfig({ environment: {} });
    return createInodeClient({
      caller: "superuser",
      ...common,
      masters,
      session,
      blocks,
      cache,
      config: {
        ...config,
        client: {
          ...config.client,
          operationTimeoutMs,
          shortCircuit: false,
          writeType: "MUST_CACHE",
        },
      },
    });
  }

  afterEach(async () => {
    await client.close();
    for (const session of sessions.splice(0)) await session.close();
    masters.close();
    await master.stop();
  });

  async function overwrite(text: string): Promise<void> {
    const handle = await client.open(inode, { read: false, write: true, truncate: true });
    await handle.write(0, Buffer.from(text));
    await handle.close();
  }

  async function readAll(): Promise<string> {
    const handle = await client.open(inode, { read: true, write: false });
    try {
      return Buffer.from(await handle.read(0, 1000)).toString();
    } finally {
      await handle.close();
    }
  }

  async function append(by: InodeClient, text: string): Promise<void> {
    const handle = await by.open(inode, { read: false, write: true, append: true });
    await handle.write(0, Buffer.from(text));
    await handle.close();
  }

  it("reads all that another client has appended in one call", async () => {
    await overwrite("first");
    const handle = await client.open(inode, { read: true, write: false });
    const other = connect();
    await append(other, "x".repeat(10_000)).finally(() => other.close());
    assert.equal((await handle.read(5, 20_000)).length, 10_000);
    await handle.close();
  });

  it("reports the lost writes of an open handle when the SDK closes", async () => {
    const handle = await client.open(inode, { read: false, write: true });
    await handle.write(0, Buffer.from("lost"));
    master.lease = undefined;
    const weir = new Weir({ inodes: client, close: () => client.close() } as WeirClient);
    await assert.rejects(weir.close(), { code: "LeaseLost" });
  });

  it("loses no write to a truncated file while readers open and close it [slow]", async () => {
    await overwrite("first");
    let writing = true;
    const readers = [1, 2, 3].map(async () => {
      while (writing) {
        await readAll();
        // Reads served from the writer's buffer never yield to the event loop.
        await new Promise((resolve) => setImmediate(resolve));
      }
    });
    try {
      for (let i = 0; i < 100; i++) {
        await overwrite(`content ${i}`);
        assert.equal(await readAll(), `content ${i}`);
      }
    } finally {
      writing = false;
      await Promise.all(readers);
    }
    assert.equal(master.lease, undefined);
    assert.equal(client.openFiles, 0);
  });

  it("lets several writers truncate a file concurrently [slow]", async () => {
    await overwrite("first");
    for (let i = 0; i < 50; i++) {
      const texts = ["a", "b", "c"].map((name) => `${name}${String(i).padStart(4, "0")}`);
      await Promise.all([...texts.map((text) => overwrite(text)), readAll(), readAll()]);
      const content = await readAll();
      assert(texts.includes(content), `it is "${content}"`);
    }
    assert.equal(master.lease, undefined);
    assert.equal(client.openFiles, 0);
  });

  it("truncates a file by its name while it is being written", async () => {
    for (let i = 0; i < 50; i++) {
      await Promise.all([overwrite(`content ${i}`), client.truncate(inode, 0), readAll()]);
    }
    await overwrite("last");
    assert.equal(await readAll(), "last");
    assert.equal(client.openFiles, 0);
  });

  it("shows other clients' appends together with its own uncommitted writes", async () => {
    await overwrite("first ");
    const reader = await client.open(inode, { read: true, write: false });
    const log = await client.open(inode, { read: true, write: true, append: true });
    const other = connect();
    await append(other, "other ");
    await log.write(0, Buffer.from("own"));
    assert.equal(Buffer.from(await reader.read(0, 1000)).toString(), "first other own");
    for (const each of [reader, log, other]) await each.close();
  });

  it("reads past the old end once the file has grown, unless it was rewritten", async () => {
    await overwrite("first ");
    const cache = new MetadataCache(systemClock);
    const other = connect(cache);
    const reader = await other.open(inode, { read: true, write: false });
    // Mimic the kernel under `tail -f`: check the size, then read the last page.
    const look = async () => {
      cache.onGap(0);
      const { size } = await other.getStatus(inode);
      return [size, Buffer.from(await reader.read(0, 4096)).toString()];
    };
    assert.deepEqual(await look(), [6, "first "]);
    await append(client, "second");
    assert.deepEqual(await look(), [12, "first second"]);
    await overwrite("something else, and longer");
    assert.deepEqual(await look(), [26, "first second"]);
    await overwrite("cut");
    assert.deepEqual(await look(), [3, "first second"]);
    const byKernel = await other.open(inode, { read: true, write: false, followsEdits: true });
    assert.equal(Buffer.from(await byKernel.read(0, 4096)).toString(), "cut");
    await overwrite("on");
    await look();
    assert.equal(Buffer.from(await byKernel.read(0, 4096)).toString(), "on");
    await byKernel.close();
    for (const each of [reader, other]) await each.close();
  });

  it("fails with Lost immediately if the masters know that the data is unrecoverable", async () => {
    await overwrite("first");
    const handle = await client.open(inode, { read: true, write: false });
    blocks.blockFiles.clear();
    master.layoutFailure = new WeirError("Lost", "Cannot rebuild: no lineage makes it");
    await assert.rejects(handle.read(0, 5), { code: "Lost" });
    await handle.close();
  });

  it("rejects partial writes to a lost file that a job may recompute", async () => {
    master.status = { ...master.status, size: 5, lineageId: 3 as LineageId };
    master.layoutFailure = new WeirError("Lost", "Cannot rebuild: what its job needs is lost");
    await assert.rejects(client.open(inode, { read: true, write: true }), { code: "Lost" });
  });

  it("opens a lost file for writing, and fails only reads", async () => {
    master.status = { ...master.status, size: 5 };
    master.layoutFailure = new WeirError("Lost", "Cannot rebuild: no lineage makes it");
    await assert.rejects(client.open(inode, { read: true, write: false }), { code: "Lost" });
    const handle = await client.open(inode, { read: true, write: true });
    await assert.rejects(handle.read(0, 5), { code: "Lost" });
    await handle.write(0, Buffer.from("again"));
    await handle.close();
    master.layoutFailure = undefined;
    assert.equal(await readAll(), "again");
  });
});
