/** Records the disk before every call of a workload, and then recovers from each recording. */
import assert from "node:assert/strict";
import { fstatSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { type FileHandle, open } from "node:fs/promises";
import { DiskCalls } from "../../../src/lib/os/disk-calls.ts";
import { blockFileOf } from "../tools.ts";
import { contentOf, range, World } from "./world.ts";

type Image = Map<string, Buffer>;
interface Promises {
  written: number[];
  synced: number[];
  deleted: number[];
}
interface Moment extends Promises {
  readonly cached: Image;
  readonly durable: Image;
}

async function workload(world: World, promises: Promises): Promise<void> {
  await world.put(range(0, 20));
  promises.written = range(14, 20);
  await Promise.all(range(14, 18).map((inode) => world.writers.sync(blockFileOf(inode))));
  promises.synced = range(14, 18);
  await world.put([20, 21]);
  promises.written = range(14, 22);
  await world.drop(range(0, 14));
  promises.deleted = range(0, 14);
  world.get(14).record!.pack.seal();
  await world.compact();
  assert.equal(world.packBytes(), 8000);
  await world.append(14, 10);
  promises.written = range(15, 22);
  promises.synced = range(15, 18);
  await world.drop([14]);
  promises.deleted = range(0, 15);
  await world.writers.put(blockFileOf(22), contentOf(22), { sync: true });
  promises.synced = [...range(15, 18), 22];
  await world.put([23]);
}

async function record(world: World): Promise<Moment[]> {
  const moments: Moment[] = [];
  const promises: Promises = { written: [], synced: [], deleted: [] };
  const durable: Image = new Map();
  const handle = await open(world.root);
  await handle.close();
  const handles = Object.getPrototypeOf(handle) as FileHandle;
  const datasync = Reflect.get(handles, "datasync");
  const run = Reflect.get(DiskCalls.prototype, "run");
  handles.datasync = async function () {
    const path = world.files().find((each) => statSync(each).ino === fstatSync(this.fd).ino)!;
    durable.set(path, readFileSync(path));
  };
  DiskCalls.prototype.run = function <T>(call: () => Promise<T>) {
    return run.call(this, () => {
      const cached = new Map(world.files().map((path) => [path, readFileSync(path)]));
      moments.push({ ...promises, cached, durable: new Map(durable) });
      return call();
    }) as Promise<T>;
  };
  try {
    await workload(world, promises);
  } finally {
    handles.datasync = datasync;
    DiskCalls.prototype.run = run;
  }
  return moments;
}

/** Reverts the chosen sectors of packs to their last sync. Other files have their own test. */
function afterPowerCut({ cached, durable }: Moment, isLost: (sector: number) => boolean): Image {
  const image = new Map(cached);
  for (const [path, bytes] of cached) {
    if (!path.includes("/pack-")) continue;
    const left = Buffer.alloc(bytes.length);
    durable.get(path)?.copy(left);
    for (let at = 0; at < bytes.length; at += 512) {
      if (!isLost(at / 512)) bytes.copy(left, at, at, at + 512);
    }
    image.set(path, left);
  }
  return image;
}

async function recover(world: World, kind: "process" | "machine", image: Image, owed: number[]) {
  await world.restart(kind, () => {
    for (const path of world.files()) rmSync(path);
    for (const [path, bytes] of image) writeFileSync(path, bytes);
  });
  for (const inode of owed) assert.ok(world.has(inode), `lost ${inode}`);
  for (const { id, prefixLength, dirty } of world.blockStore.index) {
    assert.ok(dirty && prefixLength >= 1000);
    assert.deepEqual(await world.read(id.inode), contentOf(id.inode, prefixLength));
  }
}

describe("packs after a crash at any disk call [slow]", () => {
  it("keep acknowledged records and bring back no deleted ones", () =>
    World.with(["SSD"], async (world) => {
      for (const { cached, written, deleted } of await record(world)) {
        await recover(world, "process", cached, written);
        assert.ok(!deleted.some((inode) => world.has(inode)));
        await world.drop([...world.blockStore.index].map(({ id }) => id.inode));
        assert.deepEqual(world.files(), []);
      }
    }));

  const losses: Record<string, (sector: number) => boolean> = {
    "all unsynced writes": () => true,
    "the data but not the index": (sector) => sector >= 64,
    "every third sector": (sector) => sector % 3 === 0,
  };
  for (const [name, isLost] of Object.entries(losses)) {
    it(`keep synced records and report no torn ones if a power cut loses ${name}`, () =>
      World.with(["SSD"], async (world) => {
        for (const moment of await record(world)) {
          await recover(world, "machine", afterPowerCut(moment, isLost), moment.synced);
        }
      }));
  }
});
