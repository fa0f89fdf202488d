import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";

/** Prints by how much the main thread and all others were lowered, and how much they can be. */
const lowering = `
  import { readdirSync } from "node:fs";
  import { getPriority } from "node:os";
  import { lowerHelpers } from ${JSON.stringify(new URL("../../../src/lib/os/thread-priority.ts", import.meta.url).href)};
  const before = getPriority();
  await lowerHelpers();
  const others = readdirSync("/proc/self/task").map(Number).filter((each) => each !== process.pid);
  const by = (thread) => getPriority(thread) - before;
  console.log(JSON.stringify({ main: by(process.pid), others: [...new Set(others.map(by))], space: 19 - before }));`;

describe("the priority of threads", function () {
  this.timeout(30_000);

  it("is lowered for all but the main thread where per-thread priorities exist [slow]", () => {
    const args = ["--import=tsx", "--input-type=module", "--eval", lowering];
    const told = execFileSync(process.execPath, args, { encoding: "utf8" });
    const { space, ...lowered } = JSON.parse(told) as { space: number };
    assert.deepEqual(lowered, { main: 0, others: [Math.min(5, space)] });
  });
});
