import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { HeldVersions, type HeldVersionsOptions } from "../../../src/client/files/held-versions.ts";
import { silentLogger } from "../../../src/lib/logger.ts";

type File = Parameters<HeldVersions["closed"]>[0];

describe("HeldVersions", () => {
  it("releases the inode at the last close, although its versions were released before", async () => {
    const sent: unknown[] = [];
    let read = 1;
    const file = {
      inode: 7,
      held: new Set(),
      handles: new Set([{ relocate: () => undefined }]),
      versionsRead: () => new Set([read]),
    } as unknown as File;
    const timers: (() => void)[] = [];
    const versions = new HeldVersions({
      session: {
        mutate: (all: unknown[]) => Promise.resolve({ results: [{ ok: sent.push(...all) > 0 }] }),
      },
      clock: {
        after: (_: number, run: () => void) => {
          timers.push(run);
          return () => undefined;
        },
      },
      logger: silentLogger,
      files: new Map([[7, file]]),
      fetchStatus: () => Promise.resolve({ version: 2, nlink: 1 }),
    } as unknown as HeldVersionsOptions);
    for (read of [1, 2]) {
      versions.changed(file);
      timers.pop()!();
      await setImmediate();
    }
    versions.closed(file);
    assert.deepEqual(sent, [
      { kind: "retain", inode: 7, version: 1 },
      { kind: "release", inode: 7, version: 1 },
      { kind: "release", inode: 7 },
    ]);
  });
});
