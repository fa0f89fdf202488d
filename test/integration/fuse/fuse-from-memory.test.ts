/**
 * Tests reads from a tmpfs tier without passthrough. The mount serves them synchronously from the
 * block file's pages.
 */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { constants } from "node:fs";
import {
  type FileHandle,
  mkdtemp,
  open,
  readdir,
  readFile,
  rm,
  truncate,
  writeFile,
} from "node:fs/promises";
import { join } from "node:path";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";

const mebibyte = 1024 * 1024;

describe("a mount co-located with a memory tier [needs: fuse]", function () {
  this.timeout(60_000);
  let directory: string;
  let cluster: LocalCluster;
  let mount: ControlledProcess;
  const opened: FileHandle[] = [];

  before(async () => {
    directory = await mkdtemp("/dev/shm/weir-fuse-memory-");
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 1,
      startTimeoutMs: 60_000,
      overrides: {
        worker: { blockSizeBytes: mebibyte },
        client: { writeType: "MUST_CACHE", writeReplicas: 1, operationTimeoutMs: 3000 },
      },
    });
    const way = { WEIR_FUSE_TRANSPORT: "kernel", WEIR_FUSE_PASSTHROUGH: "off" };
    mount = cluster.process("fuse", "fuse", [], way);
    mount.start();
    await mount.ready(60_000);
  });

  afterEach(async () => {
    for (const each of opened.splice(0)) await each.close();
  });

  after(async () => {
    await mount?.stop();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  const pathOf = (name: string) => join(cluster.config.fuse.mountPoint, name);

  /** Opens a file bypassing the page cache, so that each read reaches the mount unchanged. */
  async function openDirect(name: string): Promise<FileHandle> {
    opened.push(await open(pathOf(name), constants.O_RDWR | constants.O_DIRECT));
    return opened.at(-1)!;
  }

  async function bytesAt(file: FileHandle, offset: number, length: number): Promise<Buffer> {
    const { buffer, bytesRead } = await file.read(Buffer.alloc(length), 0, length, offset);
    return buffer.subarray(0, bytesRead);
  }

  /** Returns the bytes that the mount process has copied with read(2) and similar calls. */
  async function copiedBytes(): Promise<number> {
    const counts = await readFile(`/proc/${String(mount.servers[0]!.pid)}/io`, "utf8");
    return Number(/^rchar: (\d+)/.exec(counts)![1]);
  }

  it("hands the kernel recently verified data without copying it", async () => {
    const content = randomBytes(8 * mebibyte + 77);
    await writeFile(pathOf("large"), content);
    const file = await openDirect("large");
    const step = mebibyte / 8;
    let copied = 0;
    for (let at = 0; at < content.length; at += step) {
      await bytesAt(file, at, step);
      const before = await copiedBytes();
      assert((await bytesAt(file, at, step)).equals(content.subarray(at, at + step)));
      copied += (await copiedBytes()) - before;
    }
    assert(copied < content.length / 4);
  });

  it("gives the right bytes across blocks, overwrites, holes and the end, committed or not", async () => {
    const model = Buffer.alloc(4 * mebibyte + 5);
    await writeFile(pathOf("patched"), "");
    const file = await openDirect("patched");
    const check = async () => {
      for (let at = 0; at < model.length; at += 99_991) {
        const wanted = model.subarray(at, at + 120_001);
        assert((await bytesAt(file, at, 120_001)).equals(wanted), `at ${String(at)}`);
      }
    };
    const patch = async (offset: number, length: number) => {
      const bytes = randomBytes(length);
      model.set(bytes, offset);
      await file.write(bytes, 0, length, offset);
    };
    await patch(3 * mebibyte, mebibyte + 5);
    await patch(13, 2 * mebibyte + 500);
    await file.sync();
    await check();
    await patch(mebibyte - 300_001, 700_000);
    await check();
    await file.sync();
    await check();
  });

  it("fails reads of a truncated block file without affecting other files", async () => {
    const blockFiles = join(directory, "worker-1", "mem", "block-files");
    const content = randomBytes(mebibyte);
    await writeFile(pathOf("whole"), content);
    const others = new Set(await readdir(blockFiles));
    await writeFile(pathOf("cut"), content);
    const [whole, cut] = [await openDirect("whole"), await openDirect("cut")];
    for (const each of [whole, cut]) await bytesAt(each, 0, 4096);
    const made = (await readdir(blockFiles)).filter((each) => !others.has(each));
    for (const each of made) await truncate(join(blockFiles, each), 200_000);
    await assert.rejects(bytesAt(cut, 150_000, 100_000));
    assert.deepEqual(await bytesAt(whole, 5, 100), content.subarray(5, 105));
  });
});
