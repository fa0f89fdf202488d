import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { PosixOperations } from "../../src/fuse/operations.ts";
import { rootInodeId } from "../../src/lib/ids.ts";
import { MemoryFileSystem } from "../support/fakes/memory-file-system.ts";

describe("a stopping mount", () => {
  it("waits for the commit of a killed process, and reports its failure", async () => {
    const owner = { uid: 0, gid: 0 };
    const failure = new Error("not committed");
    const files = new MemoryFileSystem();
    const create = files.create.bind(files);
    const close = () => setImmediate().then(() => Promise.reject(failure));
    files.create = async (...args) => Object.assign(await create(...args), { close });
    const operations = new PosixOperations(files, { readOnly: false, owner });
    const handle = await operations.create({ parent: rootInodeId, name: "a" }, 0o644);
    const released = assert.rejects(operations.release(handle), failure);
    assert.deepEqual(await operations.releaseAll(), [failure]);
    await released;
  });
});
