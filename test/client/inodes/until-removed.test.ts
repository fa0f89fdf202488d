/** Tests how a client waits for a removal that runs on the masters. */
import assert from "node:assert/strict";
import type { InodeMetadata } from "../../../src/client/inodes/inode-metadata.ts";
import { untilRemoved } from "../../../src/client/inodes/until-removed.ts";
import type { TreeOpId } from "../../../src/lib/ids.ts";

const id = 7 as TreeOpId;

/** Fakes masters that return the given responses in order. */
function masters(...answers: readonly object[][]): Pick<InodeMetadata, "read"> {
  let asked = 0;
  const read = async () => ({ treeOps: answers[asked++]!, appliedIndex: 40 + asked });
  return { read } as unknown as Pick<InodeMetadata, "read">;
}

describe("a removal by the masters", () => {
  it("is awaited until the masters no longer track it", async () => {
    const running = { id, state: "running", failed: 0, failures: [] };
    const done = { ...running, state: "done" };
    assert.equal(await untilRemoved(id, "Cannot", masters([running], [running], [done])), 43);
    assert.equal(await untilRemoved(id, "Cannot", masters([running], [])), undefined);
  });

  it("reports which entries remain, how many, and why", async () => {
    const failures = [{ path: "a/b", code: "PermissionDenied", detail: "it is kept" }];
    const done = { id, state: "done", failed: 3, failures };
    await assert.rejects(untilRemoved(id, "Cannot remove it", masters([done])), {
      code: "PermissionDenied",
      message: 'Cannot remove it: 3 entries were not removed: "a/b": it is kept; and 2 more',
    });
  });
});
