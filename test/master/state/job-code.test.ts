import assert from "node:assert/strict";
import { codeFileOf } from "../../../src/client/lineage/code-snapshots/snapshot.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { lineageOf } from "../../../src/master/state/core/lineage-queries.ts";
import { codeFilesOf } from "../../../src/master/state/lineage/job-code.ts";
import type { CodeFile } from "../../../src/rpc/protocol/lineage/job-code.ts";
import { shellJob } from "../../support/shell-job.ts";
import { Machine } from "./machine-fixture.ts";

const script = codeFileOf("/project/a.py", Buffer.from("print(1)"));
const reference = { ...script, data: undefined };

function record(name: string, ...files: CodeFile[]) {
  const job = shellJob("true", { code: { directory: "/project", declared: [], files } });
  const outputs = [{ path: `/${name}`, parent: rootInodeId, name }];
  return { kind: "recordLineage", inputs: [], outputs, job, uid: 1, gid: 1 } as const;
}

describe("stored code", () => {
  it("is private to its owner, and lasts until its last job is deleted", () => {
    const machine = Machine.make();
    const first = machine.done(record("a", script, { ...script, path: "/twin" })).lineage!;
    const second = machine.done(record("b", reference)).lineage!;
    const lineage = lineageOf(machine.state, first)!;
    const stored = (owner = lineage.owner) =>
      codeFilesOf(machine.state, { ...lineage, owner })[0]!.data;
    assert.equal(lineage.job.code!.files[0]!.data, undefined);
    assert.equal(stored({ ...lineage.owner, isAdmin: false }), undefined);
    machine.done({ kind: "deleteLineage", lineage: first });
    assert.deepEqual(stored(), script.data);
    machine.refused("AlreadyExists", record("b", script));
    machine.done({ kind: "deleteLineage", lineage: second });
    assert.equal(stored(), undefined);
    machine.refused("InvalidArgument", record("c", reference));
  });

  it("cannot have a path that is too deep or leaves the job's directory", () => {
    for (const path of ["a", "/", "/a/../../b", "/a/..", "/a".repeat(65)]) {
      Machine.make().refused("InvalidArgument", record("a", { ...script, path }));
    }
  });
});
