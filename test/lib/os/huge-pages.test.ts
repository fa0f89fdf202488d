import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { open, readFile, rm, stat, writeFile } from "node:fs/promises";
import { useHugePages } from "../../../src/lib/os/huge-pages.ts";

describe("moving a file into huge pages", () => {
  const path = `/dev/shm/huge-pages-${randomUUID()}`;
  afterEach(() => rm(path));

  // Whether the kernel finds huge pages depends on the machine's memory, so that is not asserted.
  it("changes neither its content, size nor ctime, and leaves no mapping", async () => {
    const content = randomBytes(5 * 1024 * 1024 + 7);
    await writeFile(path, content);
    const stamp = async () => {
      const { size, ctimeNs } = await stat(path, { bigint: true });
      return { size, ctimeNs };
    };
    const before = await stamp();
    const file = await open(path);
    let steps = 0;
    await useHugePages({ descriptor: file.fd, size: content.length }, () => ++steps > 0);
    await file.close();
    assert.equal(steps, 1);
    assert.deepEqual(await stamp(), before);
    assert((await readFile(path)).equals(content));
    assert(!(await readFile("/proc/self/maps", "latin1")).includes(path));
  });
});
