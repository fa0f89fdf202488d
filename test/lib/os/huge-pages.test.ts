import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { open, readFile, rm, stat, writeFile } from "node:fs/promises";
import { useHugePages } from "../../../src/lib/os/huge-pages.ts";
import { collapsesSharedMemory } from "../../support/kernel-release.ts";

const MiB = 1024 * 1024;

/** Returns how often the kernel has accepted a range to collapse, but found no free huge page. */
const failedAllocations = () =>
  Number(
    /^thp_collapse_alloc_failed (\d+)/m.exec(readFileSync("/proc/vmstat", "latin1"))?.[1] ?? 0,
  );

describe("moving a file into huge pages", () => {
  const path = `/dev/shm/huge-pages-${randomUUID()}`;
  afterEach(() => rm(path));

  it("gets huge pages, unless the kernel has none free or lacks support", async () => {
    // Between two steps, the first is still mapped.
    const size = 34 * MiB;
    await writeFile(path, Buffer.alloc(size, 1));
    const failedBefore = failedAllocations();
    const file = await open(path);
    let mapping: string | undefined;
    await useHugePages({ descriptor: file.fd, size }, () => {
      mapping = readFileSync("/proc/self/smaps", "latin1").split(path)[1]?.split("VmFlags")[0];
      return mapping === undefined;
    });
    await file.close();
    assert(mapping !== undefined, "the file was not mapped");
    const isHuge = /^ShmemPmdMapped: +[1-9]/m.test(mapping);
    assert(isHuge || failedAllocations() > failedBefore || !collapsesSharedMemory(), mapping);
  });

  it("changes neither its content, size nor ctime, and leaves no mapping", async () => {
    const content = randomBytes(5 * MiB + 7);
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
