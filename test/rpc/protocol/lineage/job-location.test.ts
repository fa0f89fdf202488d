import assert from "node:assert/strict";
import { codeFileOf } from "../../../../src/client/lineage/code-snapshots/snapshot.ts";
import { codePathsOf } from "../../../../src/lineage/code-tree.ts";
import { moveBetween, movedJob } from "../../../../src/rpc/protocol/lineage/job-location.ts";
import type { Job } from "../../../../src/rpc/protocol/lineage/jobs.ts";
import { shellJob } from "../../../support/shell-job.ts";

function jobIn(directory: string, command: string, paths: string[], rest: Partial<Job> = {}): Job {
  const files = paths.map((path) => codeFileOf(path, Buffer.from("")));
  return shellJob(command, { code: { directory, declared: [], files }, ...rest });
}
const moveTo = (job: Job, directory: string) =>
  movedJob(job, { directory, movesEnvironment: true });
const pathsOf = ({ code }: Job) => code!.files.map(({ path }) => path);

describe("a moved job", () => {
  it("takes along its code, but not a shared script with its modules, or a worker's file", () => {
    const files = ["/a/p/x.py", "/a/lib/y.py", "/opt/t/tool.py", "/opt/t/module.py"];
    const job = jobIn("/a/p", "/opt/t/tool.py '/a/p/x.py' /a/p/data", files, {
      environment: { PYTHONPATH: "/a/p:/a/p2" },
    });
    const moved = moveTo(moveTo(job, "/c/d"), "/b/c/q");
    assert.deepEqual(moved.argv, ["/opt/t/tool.py '/b/c/q/x.py' /a/p/data"]);
    assert.deepEqual(moved.environment, { PYTHONPATH: "/b/c/q:/a/p2" });
    assert.deepEqual(pathsOf(moved), ["/b/c/q/x.py", "/b/c/lib/y.py", ...files.slice(2)]);
    const place = { root: "/r", directory: "/r/home" };
    assert.deepEqual(codePathsOf({ ...place, job: moved }), codePathsOf({ ...place, job }));
  });

  it("keeps an environment that the clone still uses", () => {
    const rest = { environment: { VIRTUAL_ENV: "/a/.venv" } };
    const [job, clone] = ["/a", "/b"].map((at) => jobIn(at, "sh x", [`${at}/x`], rest));
    const moved = movedJob(job!, moveBetween(job!, clone!));
    assert.deepEqual([moved.environment, pathsOf(moved)], [rest.environment, ["/b/x"]]);
  });

  it("is another job if it starts on the mount, or its code does not fit the new place", () => {
    const mount = { point: "/mnt", directories: undefined };
    for (const [job, directory] of [
      [jobIn("/mnt/a", "sh x", ["/mnt/a/x"], { mount }), "/mnt/b"],
      [jobIn("/a", "sh x", ["/a/x"], { mount }), "/mnt/b"],
      [jobIn("/a/b", "sh ../x", ["/a/x"]), "/"],
    ] as const)
      assert.equal(moveTo(job, directory), job);
  });
});
