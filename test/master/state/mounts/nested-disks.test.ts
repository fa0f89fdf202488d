import assert from "node:assert/strict";
import { rootInodeId, rootMountId } from "../../../../src/lib/ids.ts";
import { mountOf } from "../../../../src/master/state/core/queries.ts";
import { Jobs } from "../lineage/jobs-fixture.ts";
import { Machine } from "../machine-fixture.ts";

describe("a disk below the root of a local mount", () => {
  let machine: Machine;
  let jobs: Jobs;
  let first: ReturnType<Jobs["record"]>;
  const entries = ["a", "d/", "d/b", "d/c"];

  const rename = (from: string, to: string, exchange = false) => {
    const parentOf = (path: string) => {
      const directory = path.slice(0, path.lastIndexOf("/"));
      return directory === "" ? rootInodeId : machine.at(directory).id;
    };
    const [sourceName, targetName] = [from.split("/").at(-1)!, to.split("/").at(-1)!];
    const parents = { sourceParent: parentOf(from), targetParent: parentOf(to) };
    const flags = { noReplace: false, held: false, exchange };
    return { kind: "rename", ...parents, sourceName, targetName, ...flags } as const;
  };

  beforeEach(async () => {
    machine = Machine.make();
    jobs = new Jobs(machine);
    first = jobs.record(["out/", "log"]);
    assert.equal(await jobs.publish(jobs.stage(first, entries, 10)), "ok");
    const { uri } = mountOf(machine.state, rootMountId)!;
    const directory = { inode: "2", birthNs: undefined };
    const disk = {
      uri,
      path: "out/d",
      type: "xfs",
      mountPoint: "/d",
      directory,
      mounted: directory,
    };
    machine.done({ kind: "recordDisks", mount: rootMountId, disks: [disk] });
  });

  it("is recorded however many others there are", () => {
    const recorded = () => mountOf(machine.state, rootMountId)!.disks!;
    const disks = Array.from({ length: 500 }, (_, i) => ({ ...recorded()[0]!, path: `home/${i}` }));
    machine.done({ kind: "recordDisks", mount: rootMountId, disks });
    assert.equal(recorded().length, 501);
  });

  for (const keeps of [true, false]) {
    it(`stops the replacement of the output around it, ${keeps ? "with" : "without"} history`, async () => {
      const { id } = machine.at("/out");
      const next = jobs.record(["out/", "log"], { replaces: first });
      const result = await jobs.publish({ ...jobs.stage(next, entries, 11), keeps });
      assert.match(result, /^NotSupported: a disk is mounted/);
      assert.equal(machine.at("/out").id, id);
    });
  }

  it("cannot be moved, alone or with an ancestor", () => {
    machine.refused("NotSupported", rename("/out", "/moved"));
    machine.refused("NotSupported", rename("/out/d", "/out/moved"));
    machine.refused("NotSupported", rename("/log", "/out", true));
  });

  it("allows hard links only within one disk", () => {
    const link = (path: string, directory: string) =>
      ({
        kind: "link",
        inode: machine.at(path).id,
        parent: machine.at(directory).id,
        name: "n",
      }) as const;
    machine.refused("CrossMount", link("/out/d/b", "/out"));
    machine.refused("CrossMount", link("/out/a", "/out/d"));
    machine.done(link("/out/d/b", "/out/d"));
  });

  it("allows renames only within one disk", () => {
    machine.refused("CrossMount", rename("/out/d/b", "/out/b"));
    machine.refused("CrossMount", rename("/out/a", "/out/d/a"));
    machine.done(rename("/out/d/b", "/out/d/c"));
    machine.done(rename("/out/a", "/out/da"));
  });
});
