/** Tests the FUSE request server against a fake kernel. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { constants, readFileSync } from "node:fs";
import { Activity } from "../../../src/fuse/activity.ts";
import type { ServiceOptions } from "../../../src/fuse/kernel/calls/served-mount.ts";
import { type Node, readNode, writeNode } from "../../../src/fuse/kernel/nodes.ts";
import { PageDropper } from "../../../src/fuse/kernel/caching/page-dropper.ts";
import { KernelServer } from "../../../src/fuse/kernel/server.ts";
import { Service } from "../../../src/fuse/kernel/service.ts";
import {
  announceCommand,
  inHeader,
  input,
  opcode,
  openFlag,
  outHeader,
} from "../../../src/fuse/kernel/protocol/structures.ts";
import { PosixOperations } from "../../../src/fuse/operations.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { MemoryFileSystem } from "../../support/fakes/memory-file-system.ts";
import { withTempDir } from "../../support/temp-dir.ts";

const firstNodeOf = (inode: number): Node => ({ inode: inode as InodeId, generation: 0 });

class ServedFiles {
  readonly files = new MemoryFileSystem();
  readonly operations = new PosixOperations(this.files, {
    readOnly: false,
    owner: { uid: 0, gid: 0 },
  });
  /** The errno and size of each reply, by request id. */
  readonly answers = new Map<number, { errno: number; bytes: number }>();
  /** Body of the last reply. */
  content = Buffer.alloc(0);
  /** Files whose page cache was invalidated. */
  readonly dropped: InodeId[] = [];
  /** The length of `dropped` at the last reply. */
  droppedAtReply = 0;
  /** Whether the caller is still waiting for replies. */
  isHeard = true;
  readonly #server: KernelServer;
  /** Thread id to put in requests. */
  thread = 0;
  isResending = false;
  #unique = 0;

  constructor(passing?: ServiceOptions["passing"], hasRootAlias = false) {
    const lifetimes = { nameMs: 0, attributesMs: 0 };
    const { operations } = this;
    const dropper = new PageDropper(undefined);
    dropper.drop = async (inode) => {
      this.dropped.push(inode);
    };
    dropper.inodeAt = (_, name) => (name === "for-the-dropper" ? this.dropped[0] : undefined);
    const activity = new Activity(systemClock);
    const of = { operations, lifetimes, dropper, activity, passing, hasRootAlias };
    const parts = { ...of, clock: systemClock };
    const send = (reply: Buffer) => {
      const unique = reply.readUInt32LE(outHeader.unique);
      const errno = reply.readInt32LE(outHeader.error);
      this.answers.set(unique, { errno, bytes: reply.length });
      this.content = Buffer.from(reply.subarray(outHeader.bytes));
      this.droppedAtReply = this.dropped.length;
      return this.isHeard;
    };
    this.#server = new KernelServer({
      device: { send },
      service: new Service({
        ...parts,
        device: {
          notify: async () => undefined,
          sendPlan: async () => false,
          sendAtOnce: () => false,
        },
      }),
      clock: systemClock,
      logger: silentLogger,
      areLocksShared: true,
      activity,
      usesPassthrough: false,
      onReady: () => undefined,
      onGone: () => undefined,
    });
  }

  /** Sends a request and returns its id. */
  send(operation: number, node: number | Node, body: Buffer = Buffer.alloc(0), uid = 0) {
    const unique = ++this.#unique;
    const message = Buffer.concat([Buffer.alloc(inHeader.bytes), body]);
    message.writeUInt32LE(message.length, inHeader.length);
    message.writeUInt32LE(operation, inHeader.opcode);
    message.writeUInt32LE(unique, inHeader.unique);
    if (this.isResending) message[inHeader.unique + 7] = 0x80;
    writeNode(message, inHeader.node, typeof node === "number" ? firstNodeOf(node) : node);
    message.writeUInt32LE(uid, inHeader.uid);
    message.writeUInt32LE(this.thread, inHeader.pid);
    this.#server.onRequest(message);
    return unique;
  }

  /** Sends a request and returns its reply. */
  async ask(...request: Parameters<ServedFiles["send"]>) {
    const unique = this.send(...request);
    return await eventually("an answer", async () => this.answers.get(unique));
  }

  /** Looks up a name in the root and returns its node. */
  async lookUp(name: string): Promise<Node> {
    await this.ask(opcode.lookup, rootInodeId, Buffer.from(`${name}\0`));
    return readNode(this.content, 0);
  }

  /** Opens a node with open(2) flags and returns the errno. */
  async open(node: Node, flags: number): Promise<number> {
    const body = Buffer.alloc(8);
    body.writeUInt32LE(flags);
    return (await this.ask(opcode.open, node, body)).errno;
  }

  async make(name: string, mode = 0o644): Promise<InodeId> {
    const options = { mode, uid: 0, gid: 0, exclusive: true };
    await this.files.create(rootInodeId, name, options);
    return (await this.files.lookup(rootInodeId, name)).inode;
  }
}

describe("The FUSE request server", () => {
  it("repeats a resent lookup, and fails a resent unlink without executing it", async () => {
    const served = new ServedFiles();
    const inode = await served.make("file");
    served.isResending = true;
    assert.equal((await served.ask(opcode.unlink, 1, Buffer.from("file\0"))).errno, -5);
    assert.equal((await served.lookUp("file")).inode, inode);
  });

  it("replies with an error to unknown, malformed and unsupported requests", async () => {
    const served = new ServedFiles();
    assert.deepEqual(await served.ask(4000, 1), { errno: -38, bytes: 16 });
    assert.deepEqual(await served.ask(opcode.open, 1), { errno: -71, bytes: 16 });
    const missing = await served.ask(opcode.lookup, 1, Buffer.from("missing\0"));
    assert.deepEqual(missing, { errno: -2, bytes: 16 });
  });

  it("cancels the hint of a program that is told to stop", async () => {
    const served = new ServedFiles();
    let signal: AbortSignal | undefined;
    served.files.announce = async (...args: unknown[]) => {
      signal = args[2] as AbortSignal;
      await once(signal, "abort");
    };
    // A signal stays pending while its process is stopped.
    const child = spawn("sh", ["-c", "kill -STOP $$"]);
    try {
      served.thread = child.pid!;
      const state = () => readFileSync(`/proc/${child.pid}/status`, "utf8");
      await eventually("a stop", async () => state().includes("(stopped)") || undefined);
      child.kill("SIGTERM");
      const [hint, interrupt] = [Buffer.alloc(input.ioctl.bytes), Buffer.alloc(8)];
      hint.writeUInt32LE(announceCommand, input.ioctl.command);
      const unique = served.send(opcode.ioctl, rootInodeId, hint);
      interrupt.writeUInt32LE(unique);
      served.send(opcode.interrupt, rootInodeId, interrupt);
      assert.equal(signal?.aborted, false);
      const { errno } = await eventually("an answer", async () => served.answers.get(unique));
      assert.deepEqual([errno, signal.aborted], [-4, true]);
    } finally {
      child.kill("SIGKILL");
    }
  });

  it("serves a READDIR that is larger than any pooled buffer", async () => {
    const served = new ServedFiles();
    await served.ask(opcode.opendir, 1, Buffer.alloc(8));
    const body = Buffer.concat([served.content.subarray(0, 8)], 40);
    body.writeUInt32LE(16 * 1024 ** 2, 16);
    assert.deepEqual(await served.ask(opcode.readdir, 1, body), { errno: 0, bytes: 80 });
  });

  it("lets only the page dropper reach files through the parent of the root alias", async () => {
    const served = new ServedFiles(undefined, true);
    served.dropped.push(await served.make("file"));
    assert.equal((await served.ask(opcode.lookup, 1, Buffer.from("file\0"))).errno, -2);
    assert.equal((await served.lookUp("for-the-dropper")).inode, served.dropped[0]);
  });

  it("closes a handle that it opened for a caller that has gone", async () => {
    const served = new ServedFiles();
    const inode = await served.make("file");
    assert.equal((await served.ask(opcode.open, inode, Buffer.alloc(8))).errno, 0);
    assert.equal(served.operations.openHandles, 1);
    served.isHeard = false;
    await served.ask(opcode.open, inode, Buffer.alloc(8));
    const creation = Buffer.concat([Buffer.alloc(16), Buffer.from("other\0")]);
    await served.ask(opcode.create, 1, creation);
    assert.equal(served.operations.openHandles, 1);
  });

  it("forces a new lookup of an unlinked file, unless it is open on this mount", async () => {
    const served = new ServedFiles();
    const inode = await served.make("file");
    await served.files.unlink(rootInodeId, "file");
    assert.equal((await served.ask(opcode.open, inode, Buffer.alloc(8))).errno, -116);
    assert.equal(served.operations.openHandles, 0);
    await served.files.link(inode, rootInodeId, "again");
    await served.ask(opcode.open, inode, Buffer.alloc(8));
    await served.files.unlink(rootInodeId, "again");
    assert.equal((await served.ask(opcode.open, inode, Buffer.alloc(8))).errno, 0);
  });

  it("invalidates the page cache after lost writes", async () => {
    const served = new ServedFiles();
    const inode = await served.make("file");
    const keeps = async () => {
      await served.ask(opcode.open, inode, Buffer.alloc(8));
      return (served.content.readUInt32LE(8) & openFlag.keepCache) !== 0;
    };
    assert.deepEqual([await keeps(), await keeps()], [false, true]);
    served.operations.flush = () => Promise.reject(new WeirError("Unavailable", "It is lost"));
    assert.notEqual((await served.ask(opcode.flush, inode, Buffer.alloc(24))).errno, 0);
    assert.deepEqual([await keeps(), await keeps()], [false, true]);
  });

  /** Opens a file, and returns the handle as a request's body and whether the pages are kept. */
  const openCached = async (served: ServedFiles, inode: InodeId, flags = 0) => {
    await served.ask(opcode.open, inode, Buffer.from([flags, 0, 0, 0, 0, 0, 0, 0]));
    const body = Buffer.concat([served.content.subarray(0, 8)], 40);
    return { body, keeps: (served.content.readUInt32LE(8) & openFlag.keepCache) !== 0 };
  };

  it("lets no open keep outdated pages while an earlier open may not have dropped them", async () => {
    const served = new ServedFiles();
    const inode = await served.make("file");
    await served.files.truncate(inode, 10);
    const [first, second] = [await openCached(served, inode), await openCached(served, inode)];
    assert.deepEqual([first.keeps, second.keeps], [false, false]);
    await served.ask(opcode.read, inode, second.body);
    assert.ok((await openCached(served, inode)).keeps);
  });

  describe("with a reader at the end of a file", () => {
    const sizeIn = (reply: Buffer, attributesAt: number) => reply.readUInt32LE(attributesAt + 8);
    async function following() {
      const served = new ServedFiles();
      served.files.isOwn = () => true;
      const inode = await served.make("file");
      await served.files.truncate(inode, 10);
      const reader = (await openCached(served, inode)).body;
      reader.writeUInt32LE(4096, 16);
      const read = () => served.ask(opcode.read, inode, reader);
      await read();
      const { body } = await openCached(served, inode, constants.O_WRONLY);
      /** Returns the number of drops before the reply. */
      const append = async (kernelSize: number, flags = 0) => {
        body.writeUInt32LE(kernelSize, 8);
        body.writeUInt32LE(1, 16);
        body.writeUInt32LE(constants.O_WRONLY | constants.O_APPEND | flags, 32);
        await served.ask(opcode.write, inode, Buffer.concat([body, Buffer.from("x")]));
        return served.droppedAtReply;
      };
      const size = async () => {
        await served.ask(opcode.getattr, inode, Buffer.alloc(16));
        return sizeIn(served.content, 16);
      };
      return { served, inode, read, append, size };
    }

    it("drops no pages for this mount's appends", async () => {
      const { served, read, append, size } = await following();
      for (const at of [10, 11, 12]) {
        await append(at);
        assert.equal(await size(), at + 1);
        await read();
      }
      assert.deepEqual(served.dropped, []);
    });

    it("drops the pages once before it shows another mount's append", async () => {
      const { served, inode, size } = await following();
      await served.files.truncate(inode, 20);
      await served.lookUp("file");
      assert.equal(sizeIn(served.content, 40), 10);
      assert.deepEqual([await size(), served.droppedAtReply], [20, 1]);
      assert.deepEqual([await size(), served.droppedAtReply], [20, 1]);
    });

    it("drops a page that may have been read again before it confirms an append", async () => {
      const { served, inode, read, append } = await following();
      served.files.isOwn = () => false;
      assert.equal((await openCached(served, inode)).keeps, false);
      await read();
      assert.equal(await append(10), 1);
      await read();
      assert.equal(await append(11), 1);
    });

    it("drops the pages before it confirms an append that has bypassed them", async () => {
      const { append } = await following();
      assert.equal(await append(10), 0);
      assert.equal(await append(11, constants.O_DIRECT), 1);
    });

    it("drops the pages before it confirms an append at an outdated offset", async () => {
      const { served, inode, append } = await following();
      await served.files.truncate(inode, 20);
      assert.equal(await append(10), 1);
    });
  });

  it("drops the pages that were read during an O_DIRECT write at the next open", async () => {
    const served = new ServedFiles();
    served.files.isOwn = () => true;
    const inode = await served.make("file");
    const { body } = await openCached(served, inode, constants.O_RDWR);
    const keepsAfterWrite = async (flags: number) => {
      body.writeUInt32LE(1, 16);
      body.writeUInt32LE(flags, 32);
      await served.ask(opcode.write, inode, Buffer.concat([body, Buffer.from("x")]));
      return (await openCached(served, inode)).keeps;
    };
    assert.equal(await keepsAfterWrite(0), true);
    assert.equal(await keepsAfterWrite(constants.O_DIRECT), false);
  });

  /** Simulates programs that open, lock and close a file. */
  const programsOn = (served: ServedFiles, inode: InodeId) => {
    let handle = 0;
    return {
      lockBy: (owner: number, { waits = false } = {}) => {
        const body = Buffer.alloc(48);
        body.writeUInt32LE(handle, 0);
        body.writeUInt32LE(owner, 8);
        body.writeUInt32LE(99, 24);
        body.writeUInt32LE(1, 32);
        return served.ask(waits ? opcode.setlkw : opcode.setlk, inode, body);
      },
      close: (owner: number) => {
        const body = Buffer.alloc(24);
        body.writeUInt32LE(handle, 0);
        body.writeUInt32LE(owner, 16);
        return served.ask(opcode.flush, inode, body);
      },
      /** Sends RELEASE, for which close(2) does not wait. */
      release: () => {
        const body = Buffer.alloc(24);
        body.writeUInt32LE(handle, 0);
        served.send(opcode.release, inode, body);
      },
      /** Returns whether an open lets the kernel skip FLUSH on close. */
      noFlush: async () => {
        await served.ask(opcode.open, inode, Buffer.alloc(8));
        handle = served.content.readUInt32LE(0);
        return (served.content.readUInt32LE(8) & openFlag.noFlush) !== 0;
      },
    };
  };

  it("sends no lock request on close if the owner holds no lock", async () => {
    const served = new ServedFiles();
    const { lockBy, close, noFlush } = programsOn(served, await served.make("file"));
    assert.ok(await noFlush());
    assert.equal((await lockBy(1)).errno, 0);
    assert.equal((await lockBy(2)).errno, -11);
    await close(3);
    assert.deepEqual([served.files.unlocks, await noFlush()], [0, false]);
    await close(1);
    assert.equal(served.files.unlocks, 1);
    assert.equal((await lockBy(2)).errno, 0);
    await close(2);
    await close(2);
    assert.deepEqual([served.files.unlocks, await noFlush()], [2, true]);
  });

  it("grants a lock right after the last close of the open file that held it", async () => {
    const served = new ServedFiles();
    const inode = await served.make("file");
    const [holder, next] = [programsOn(served, inode), programsOn(served, inode)];
    await holder.noFlush();
    await next.noFlush();
    await holder.lockBy(1);
    served.operations.release = () => new Promise((resolve) => setImmediate(resolve));
    holder.release();
    assert.equal((await next.lockBy(2)).errno, 0);
  });

  it("releases a lock on close, even if another thread closed the file during the lock wait", async () => {
    const served = new ServedFiles();
    const { lockBy, close, noFlush } = programsOn(served, await served.make("file"));
    await noFlush();
    await lockBy(1);
    const waiting = lockBy(2, { waits: true });
    await close(2);
    await close(1);
    assert.equal((await waiting).errno, 0);
    await close(2);
    assert.equal((await lockBy(3)).errno, 0);
  });

  it("appends O_APPEND writes, but writes mmap pages at their offsets", async () => {
    const served = new ServedFiles();
    const inode = await served.make("file");
    const flags = Buffer.alloc(8);
    const [readWrite, append, ofPages] = [2, 0o2000, 1];
    flags.writeUInt32LE(readWrite | append);
    await served.ask(opcode.open, inode, flags);
    const handle = served.content.readUInt32LE(0);
    const write = (text: string, offset: number, how: { flags: number; writeFlags: number }) => {
      const body = Buffer.concat([Buffer.alloc(40), Buffer.from(text)]);
      body.writeUInt32LE(handle, 0);
      body.writeUInt32LE(offset, 8);
      body.writeUInt32LE(text.length, 16);
      body.writeUInt32LE(how.writeFlags, 20);
      body.writeUInt32LE(how.flags, 32);
      return served.ask(opcode.write, inode, body);
    };
    await write("one ", 0, { flags: readWrite | append, writeFlags: 0 });
    assert.deepEqual(served.dropped, []);
    // The kernel does not know yet that the file has grown.
    await write("two ", 0, { flags: readWrite | append, writeFlags: 0 });
    assert.deepEqual(served.dropped, [inode], "its page has them at the start");
    await write("O", 0, { flags: 0, writeFlags: ofPages });
    await write("T", 4, { flags: readWrite | append, writeFlags: ofPages });
    // Simulate a write after fcntl(2) has cleared O_APPEND.
    await write("W", 5, { flags: readWrite, writeFlags: 0 });
    const content = Buffer.alloc(100);
    const length = await served.operations.read(handle, content, 0);
    assert.equal(content.toString("latin1", 0, length), "One TWo ");
  });

  it("defers a read that overlaps a write in flight", async () => {
    const served = new ServedFiles();
    const { operations } = served;
    const inode = await served.make("file");
    const handle = await operations.open(inode, 2);
    const offered: number[] = [];
    operations.plan = (_, { offset }) => {
      offered.push(offset);
      return undefined;
    };
    const ask = (operation: number, offset: number, data = "") => {
      const body = Buffer.concat([Buffer.alloc(40), Buffer.from(data)]);
      body.writeUInt32LE(handle);
      body.writeUInt32LE(offset, 8);
      body.writeUInt32LE(4, 16);
      return served.ask(operation, inode, body);
    };
    await Promise.all([ask(opcode.write, 0, "new "), ask(opcode.read, 2), ask(opcode.read, 4)]);
    assert.deepEqual(offered, [4]);
  });

  it("clears privileges on the destination of a copy, but not on the source", async () => {
    const served = new ServedFiles();
    const inodes = [await served.make("from", 0o4755), await served.make("to", 0o4755)] as const;
    for (const inode of inodes)
      await served.files.update(inode, {
        kind: "setXattr",
        name: "user.x",
        value: Buffer.from("x"),
        how: "set",
      });
    const handles = [];
    for (const inode of inodes) handles.push(await served.operations.open(inode, 2));
    const body = Buffer.alloc(56);
    body.writeUInt32LE(handles[0]!, 0);
    body.writeUInt32LE(handles[1]!, 24);
    assert.equal((await served.ask(opcode.copyFileRange, inodes[0], body, 1000)).errno, 0);
    const modes = [];
    for (const inode of inodes) modes.push((await served.files.getStatus(inode)).mode);
    assert.deepEqual(modes, [0o4755, 0o755]);
  });

  it("syncs a copy only if the destination was opened for synchronous writes", async () => {
    const served = new ServedFiles();
    const synced: number[] = [];
    served.operations.sync = async (handle) => void synced.push(handle);
    const from = await served.make("from");
    const body = Buffer.alloc(56);
    body.writeUInt32LE(await served.operations.open(from, constants.O_RDONLY), 0);
    const copyBy = async (flags: number) => {
      await served.open(firstNodeOf(await served.make(String(flags))), flags);
      const to = served.content.readUInt32LE(0);
      body.writeUInt32LE(to, 24);
      assert.equal((await served.ask(opcode.copyFileRange, from, body)).errno, 0);
      return to;
    };
    await copyBy(constants.O_WRONLY);
    const synchronous = await copyBy(constants.O_WRONLY | constants.O_DSYNC);
    assert.deepEqual(synced, [synchronous]);
  });

  it("clears only capabilities when root writes to a file", async () => {
    const served = new ServedFiles();
    const inode = await served.make("file", 0o6755);
    for (const name of ["security.capability", "user.x"]) {
      await served.files.update(inode, {
        kind: "setXattr",
        name,
        value: Buffer.from("x"),
        how: "set",
      });
    }
    const body = Buffer.alloc(40);
    body.writeUInt32LE(await served.operations.open(inode, 2), 0);
    assert.equal((await served.ask(opcode.write, inode, body)).errno, 0);
    assert.equal((await served.files.getStatus(inode)).mode, 0o6755);
    assert.deepEqual(await served.files.listXattrs(inode), ["user.x"]);
  });

  it("extends a file on fallocate, unless it is already longer or its size is to be kept", async () => {
    const served = new ServedFiles();
    const { operations } = served;
    const handle = await operations.open(await served.make("file"), 2);
    await operations.write(handle, Buffer.alloc(100), 0);
    const keepSize = 1;
    for (const [length, mode, size] of [
      [50, 0, 100],
      [250, keepSize, 100],
      [250, 0, 250],
    ] as const) {
      await operations.allocate(handle, { offset: 0, length, mode });
      assert.equal(operations.opened(handle).size, size);
    }
  });
});

describe("The kernel's only retry of an open", () => {
  const { O_RDONLY, O_WRONLY } = constants;
  const stale = -116;
  const [opener, other] = [7, 8];
  const calls = { open: () => 1, close: () => undefined, mayBeWritten: () => false };

  /** Replaces "file" with a file that is large enough for passthrough. */
  async function replace({ files }: ServedFiles): Promise<void> {
    const options = { mode: 0o644, uid: 0, gid: 0, exclusive: true };
    const handle = await files.create(rootInodeId, "new", options);
    await handle.write(0, Buffer.alloc(300_000));
    await handle.close();
    await files.rename({ parent: rootInodeId, name: "new" }, { parent: rootInodeId, name: "file" });
  }

  /** Runs `use` after the first open by `opener` has failed because the file was replaced. */
  const afterFirstTry = (use: (served: ServedFiles) => Promise<void>) =>
    withTempDir(async (directory) => {
      const served = new ServedFiles({
        calls,
        includesMutable: true,
        device: 3,
        logger: silentLogger,
      });
      served.files.localDirectory = directory;
      await replace(served);
      served.thread = opener;
      const former = await served.lookUp("file");
      await replace(served);
      assert.equal(await served.open(former, O_WRONLY), stale);
      await use(served);
    });

  async function readByOther(served: ServedFiles): Promise<void> {
    served.thread = other;
    assert.equal(await served.open(await served.lookUp("file"), O_RDONLY), 0);
    served.thread = opener;
  }

  it("gets the file it looked up even if that was replaced again, unlike other opens", () =>
    afterFirstTry(async (served) => {
      const node = await served.lookUp("file");
      await replace(served);
      served.thread = other;
      assert.equal(await served.open(node, O_RDONLY), stale);
      served.thread = opener;
      assert.equal(await served.open(node, O_RDONLY), 0);
    }));

  it("can write to a file that was in passthrough mode before the lookup", () =>
    afterFirstTry(async (served) => {
      await readByOther(served);
      assert.equal(await served.open(await served.lookUp("file"), O_WRONLY), 0);
    }));

  it("can write to a file that a reader opens after the lookup", () =>
    afterFirstTry(async (served) => {
      const node = await served.lookUp("file");
      await readByOther(served);
      assert.equal(await served.open(node, O_WRONLY), 0);
    }));
});
