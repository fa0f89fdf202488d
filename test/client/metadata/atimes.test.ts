/** Tests how a client reports access times to the masters. */
import { deepEqual, equal } from "node:assert/strict";
import { Atimes } from "../../../src/client/metadata/atimes.ts";
import { ReadOnlyMounts } from "../../../src/client/metadata/read-only-mounts.ts";
import type { InodeId, MountId } from "../../../src/lib/ids.ts";
import { type ClientCommand, maxAtimes } from "../../../src/rpc/protocol/client-commands.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";
import { timestampAt } from "../../../src/rpc/inode-rules/relatime.ts";
import { ManualClock } from "../../support/manual-clock.ts";

const writable = { has: () => false, learn: () => Promise.resolve() };

function setUp() {
  const clock = new ManualClock();
  const told: ClientCommand[] = [];
  const atimes = new Atimes(clock, async (command) => told.push(command), writable);
  const nowSec = Math.floor(clock.wallMs() / 1000);
  /** Returns the status of a file modified and read the given number of seconds ago. */
  const status = (inode: number, { modified, read }: { modified: number; read: number }) => {
    const mtime = { sec: nowSec - modified, nsec: 0 };
    const atime = { sec: nowSec - read, nsec: 0 };
    return { inode: inode as InodeId, atime, mtime, ctime: mtime } as FileStatus;
  };
  return { clock, told, atimes, status };
}

describe("access time updates", () => {
  it("cover only outdated times, and are sent with their time in a delayed batch", () => {
    const { clock, told, atimes, status } = setUp();
    atimes.read(status(1, { modified: 50, read: 100 }));
    atimes.read(status(2, { modified: 100, read: 50 }));
    atimes.read(status(3, { modified: 900_000, read: 90_000 }));
    clock.advance(1000);
    atimes.read(status(1, { modified: 50, read: 100 }));
    atimes.read(status(4, { modified: 50, read: 50 }));
    deepEqual(told, []);
    clock.advance(4000);
    const read = (inode: number, agoMs: number, ageSeconds: number) => {
      const previous = status(inode, { modified: 0, read: ageSeconds }).atime;
      return { inode, at: timestampAt(clock.wallMs() - agoMs), previous };
    };
    const reads = [read(1, 5000, 100), read(3, 5000, 90_000), read(4, 4000, 50)];
    deepEqual(told, [{ kind: "touchAtimes", reads }]);
    clock.advance(60_000);
    equal(told.length, 1, "there is nothing more to tell");
  });

  it("are not sent for a read-only UFS", async () => {
    const { clock, status } = setUp();
    const told: InodeId[] = [];
    let fetches = 0;
    const mounts = new ReadOnlyMounts(clock, async () => {
      fetches++;
      return [1, 2].map((id) => ({ id: id as MountId, readOnly: id === 2 }));
    });
    const send = async (command: ClientCommand) =>
      command.kind === "touchAtimes" && told.push(...command.reads.map(({ inode }) => inode));
    const atimes = new Atimes(clock, send, mounts);
    const file = (inode: number, mount: number) => ({
      ...status(inode, { modified: 1, read: 2 }),
      mountId: mount as MountId,
    });
    for (const first of [10, 20]) {
      for (const mount of [1, 2]) atimes.read(file(first + mount, mount));
      await atimes.flush();
    }
    deepEqual([told, fetches], [[11, 21], 1]);
    deepEqual(atimes.overlay(file(12, 2)), file(12, 2));
  });

  it("are sent immediately when many are pending", () => {
    const { told, atimes, status } = setUp();
    for (let i = 1; i <= maxAtimes; i++) atimes.read(status(i, { modified: 1, read: 2 }));
    equal(told.length, 1);
  });

  it("are dropped on close, and block nothing if the masters reject them", async () => {
    const { clock, told, atimes, status } = setUp();
    atimes.read(status(1, { modified: 1, read: 2 }));
    atimes.close();
    clock.advance(60_000);
    deepEqual(told, []);
    const refused = new Atimes(clock, () => Promise.reject(new Error("away")), writable);
    refused.read(status(1, { modified: 1, read: 2 }));
    await refused.flush();
  });
});
