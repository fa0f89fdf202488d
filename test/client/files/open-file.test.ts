import assert from "node:assert/strict";
import type { InodeWriter } from "../../../src/client/write/inode-writer.ts";
import { type FileHost, OpenFile } from "../../../src/client/files/open-file.ts";
import { SharedFile } from "../../../src/client/files/shared-file.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";
import { lru } from "../../../src/lib/collections/lru.ts";

const draft = { holders: new Set() };

describe("an open file", () => {
  it("reports an unknown outcome if committed data cannot be confirmed as persisted", async () => {
    const inode = 5 as InodeId;
    const file = new SharedFile(inode);
    const refused = new WeirError("Unavailable", "Cannot ask: no leader", {
      outcome: "notApplied",
    });
    const host = {
      reads: {},
      waitPersisted: () => Promise.reject(refused),
      onClosed: () => undefined,
    } as unknown as FileHost;
    const status = { inode, size: 0, version: 1, writeType: "CACHE_THROUGH" } as FileStatus;
    const handle = new OpenFile(host, file, status, { read: true, write: true });
    file.writer = { draft, flush: () => Promise.resolve() } as unknown as InodeWriter;
    file.committed({ ...status, version: 2, persistence: "pending" });
    await assert.rejects(handle.close(), { code: "Unavailable", outcome: "unknown" });
  });

  it("waits for the UFS once per version, even for one committed long ago", async () => {
    const inode = 5 as InodeId;
    const file = new SharedFile(inode);
    let waits = 0;
    const host = {
      reads: {},
      waitPersisted: () => Promise.resolve(waits++),
      onClosed: () => undefined,
    } as unknown as FileHost;
    const status = { inode, size: 0, version: 1, writeType: "CACHE_THROUGH" } as FileStatus;
    const handle = new OpenFile(host, file, status, { read: true, write: true });
    // The lease was released automatically, so close has nothing to commit.
    file.writer = { draft, busy: false, flush: () => Promise.resolve() } as unknown as InodeWriter;
    file.committed({ ...status, version: 2, persistence: "pending" });
    await handle.flush();
    await handle.close();
    assert.equal(waits, 1);
  });

  it("reports the close of an overwrite without writes, unless a duplicate stays open", async () => {
    const inode = 5 as InodeId;
    const file = new SharedFile(inode);
    const host = { reads: {} } as unknown as FileHost;
    const options = { read: false, write: true };
    const handle = new OpenFile(host, file, { inode, size: 0, version: 2 } as FileStatus, options);
    const reported: boolean[] = [];
    const flush = async ({ closes }: { closes: boolean }) => void reported.push(closes);
    const overwrite = { kind: "overwrite", holders: new Set([options]) };
    file.writer = { draft: overwrite, flush } as unknown as InodeWriter;
    await handle.flush(async () => false);
    await handle.flush(async () => true);
    assert.deepEqual(reported, [false, true]);
  });

  it("syncs the writes of other handles, even if it is read-only", async () => {
    const inode = 5 as InodeId;
    const file = new SharedFile(inode);
    const host = { reads: {}, writes: {}, onClosed: () => undefined } as unknown as FileHost;
    const status = { inode, size: 0, version: 1 } as FileStatus;
    const handle = new OpenFile(host, file, status, { read: true, write: false });
    const flushes: unknown[] = [];
    const flush = async (how: unknown) => {
      flushes.push(how);
    };
    file.writer = {
      draft,
      busy: true,
      durability: { isSynced: true },
      flush,
    } as unknown as InodeWriter;
    await handle.sync();
    await handle.close();
    const expected = { release: false, sync: true, endDraft: "complete", mayReopen: true };
    assert.deepEqual(flushes, [expected]);
  });

  it("syncs data from a writer that has finished, once per version", async () => {
    const inode = 5 as InodeId;
    const file = new SharedFile(inode);
    const synced: number[] = [];
    let status = { inode, size: 9, version: 3, persistence: "none" } as FileStatus;
    const host = {
      reads: {},
      writes: { synced: lru<InodeId, number>(100) },
      fetchStatus: async () => status,
      syncDirtyData: async () => {
        synced.push(status.version);
        return status.version;
      },
      onClosed: () => undefined,
    } as unknown as FileHost;
    const handle = new OpenFile(host, file, status, { read: true, write: false });
    await handle.sync();
    await handle.sync();
    assert.deepEqual(synced, [3]);
    // Another client wrote after our writer released the file.
    status = { ...status, version: 4 };
    const flush = () => Promise.resolve();
    file.writer = {
      draft,
      busy: false,
      durability: { isSynced: true, synced: () => undefined },
      flush,
    } as unknown as InodeWriter;
    await handle.sync();
    assert.deepEqual(synced, [3, 4]);
    status = { ...status, version: 5, persistence: "persisted" };
    await handle.sync();
    assert.equal(synced.length, 2);
  });
});
