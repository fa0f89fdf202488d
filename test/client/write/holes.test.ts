/** Tests seeking for data and holes while other clients change the file. */
import assert from "node:assert/strict";
import { FileReader, type ReadSources } from "../../../src/client/files/file-reader.ts";
import { Layouts } from "../../../src/client/read/layouts.ts";
import { MetadataCache } from "../../../src/client/metadata/cache.ts";
import { ReadBudget } from "../../../src/client/read/read-budget.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import type { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import type { FileLayout } from "../../../src/rpc/protocol/types/layouts.ts";
import { layoutInStore } from "../reader-of.ts";

/** Returns a layout of three 10-byte blocks, omitting the blocks listed in `holes`. */
function versionOf(version: number, holes: readonly number[]): FileLayout {
  const layout = layoutInStore({ size: 30, blockSizeBytes: 10, fingerprint: "f" });
  return {
    ...layout,
    status: { ...layout.status, version },
    segments: layout.segments.map((segment, index) =>
      holes.includes(index) ? { ...segment, block: undefined } : segment,
    ),
  };
}

describe("holes in an open file", () => {
  let latest: FileLayout;
  let layouts: Layouts;

  beforeEach(() => {
    latest = versionOf(1, [1]);
    const call = () => Promise.resolve({ layout: latest, appliedIndex: latest.status.version });
    layouts = new Layouts({
      masters: { call } as unknown as MasterConnection,
      clock: systemClock,
      cache: new MetadataCache(systemClock),
      readType: "CACHE",
      operationTimeoutMs: 1000,
      recoveryWaitMs: 1000,
    });
  });

  const reader = () => {
    const sources = { layouts, budget: new ReadBudget() } as unknown as ReadSources;
    return new FileReader(sources, latest.status);
  };
  const found = async (by: FileReader, offsets: readonly number[]) => {
    const pairs = offsets.map((at) =>
      Promise.all([by.layouts.seek(at, "data"), by.layouts.seek(at, "hole")]),
    );
    return await Promise.all(pairs);
  };

  it("reflect the version being read, despite concurrent changes", async () => {
    const early = reader();
    const expected = [
      [0, 10],
      [20, 15],
      [25, 30],
      [undefined, undefined],
    ];
    assert.deepEqual(await found(early, [0, 15, 25, 30]), expected);
    latest = versionOf(2, [0, 2]);
    assert.deepEqual(await found(reader(), [0, 15]), [
      [10, 0],
      [15, 20],
    ]);
    assert.deepEqual(await found(early, [0, 15, 25, 30]), expected);
  });

  it("are not reported if that version's layout is no longer available", async () => {
    const late = reader();
    latest = versionOf(2, [0, 2]);
    assert.deepEqual(await found(late, [5]), [[5, 30]]);
  });
});
