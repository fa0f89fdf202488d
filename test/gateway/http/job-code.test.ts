import assert from "node:assert/strict";
import { withEdits } from "../../../src/gateway/http/job-code.ts";
import { shellJob } from "../../support/shell-job.ts";

describe("withEdits", () => {
  const code = Array.from({ length: 10_000 }, (_, i) => ({ path: `/src/${i}/a`, content: "" }));
  const declaring = (declared: string[]) =>
    shellJob("true", { code: { directory: "/", declared, files: [] } });

  it("does not compare every edit with every declared directory", () => {
    const roots = Array.from({ length: 500 }, (_, i) => `/src/${i}`);
    let reads = 0;
    const counted = new Proxy(roots, {
      get: (...args): unknown => (reads++, Reflect.get(...args)),
    });
    const { files } = withEdits({ code })(declaring(counted), 1).code!;
    assert.deepEqual(
      files.map(({ path }) => path),
      roots.map((root) => `${root}/a`).sort(),
    );
    assert.ok(reads < 2 * roots.length, `${reads} reads`);
  });

  it("stops at the limit on a job's files", () => {
    assert.throws(() => withEdits({ code })(declaring(["/src"]), 1), /more than 500 files/);
  });
});
