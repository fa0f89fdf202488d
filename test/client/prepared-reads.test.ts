/** What a reader does when its file is opened, before anybody reads. */
import assert from "node:assert/strict";
import type { ContainerId } from "../../src/blocks/types.ts";
import type { WorkerId } from "../../src/lib/ids.ts";
import type { FileLayout } from "../../src/rpc/namespace.ts";
import { layoutInStore, readerOf, writeId } from "./reader-of.ts";

const [near, far] = [1, 2] as [WorkerId, WorkerId];

function layoutAt(...locations: WorkerId[]): FileLayout {
  return layoutInStore({ size: 100, blockSizeBytes: 1024, fingerprint: "f", locations });
}

/** What is opened of this machine's storage for a file of that layout. */
function openedFor(layout: FileLayout): unknown[] {
  const opened: unknown[] = [];
  const local = {
    sharesNow: (worker: WorkerId) => worker === near,
    open: (container: ContainerId, workers: readonly WorkerId[], length: number) => {
      opened.push({ writeId: container.writeId, workers, length });
      return Promise.reject(new Error("which is the business of who reads"));
    },
  };
  const blocks = { read: () => assert.fail("nothing is read") };
  readerOf(layout, blocks, [near, far], local).prepare();
  return opened;
}

describe("a file that is opened to be read", () => {
  it("has its first container opened where that lies on this machine", () => {
    assert.deepEqual(openedFor(layoutAt(far, near)), [{ writeId, workers: [near], length: 100 }]);
  });

  it("asks nobody where others have it, or nobody, or where reading would move it", () => {
    assert.deepEqual(openedFor(layoutAt(far)), []);
    assert.deepEqual(openedFor(layoutAt()), []);
    assert.deepEqual(openedFor({ ...layoutAt(near), promote: true }), []);
  });
});
