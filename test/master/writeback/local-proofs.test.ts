/** Like local-files.test.ts, where the name that Weir compares is not the one that it has last seen change. */
import assert from "node:assert/strict";
import * as fs from "node:fs/promises";
import { nextCtime } from "../../support/ctime.ts";
import { old, theirs, useLocalFiles } from "../support/local-files.ts";

describe("write-back of a further hard link in a local directory", function () {
  this.timeout(60_000);
  const { t, host, rewrite, write, unlink, link, rename, expect } = useLocalFiles(false);

  beforeEach(async () => {
    link("a", "b");
    await t.world.settle();
  });

  const writes: Record<string, () => Promise<unknown>> = {
    "a write": () => nextCtime().then(() => fs.writeFile(host("b"), theirs)),
    "a rewrite with the same mtime": () => rewrite("b"),
  };
  for (const [what, change] of Object.entries(writes)) {
    describe(`after ${what}, if the only other link is out of sight`, () => {
      beforeEach(() => fs.rename(host("a"), host("../hidden")).then(change));

      it("does not delete it", async () => {
        unlink("b");
        await expect({ b: theirs }, ["notDeleted"]);
      });

      it("does not rename another file over it", async () => {
        const ours = write("new");
        await t.world.settle();
        rename("new", "b");
        await expect({ b: theirs, "b~": ours }, ["copy", "notDeleted"]);
      });
    });
  }

  it("deletes it after an outside write that the first link keeps", async () => {
    await rewrite("b");
    unlink("b");
    await expect({ a: theirs });
  });

  for (const then of ["stays", "is renamed", "is deleted"]) {
    it(`replaces it while the first link is written and ${then}`, async () => {
      const other = write("new");
      await t.world.settle();
      const ours = write("a");
      rename("new", "b");
      if (then === "is renamed") rename("a", "c");
      if (then === "is deleted") unlink("a");
      const left = { stays: { a: ours }, "is renamed": { c: ours } }[then];
      await expect({ b: other, ...left });
    });
  }
});

describe("write-back of a local file after an election has lost the result of its upload", function () {
  this.timeout(60_000);
  const { t, host, rewrite, write, unlink, expect } = useLocalFiles(false);

  async function loseUpload(name: string) {
    const { execute } = t.world;
    let isLost = false;
    t.world.execute = async (task, run) => {
      if (!isLost) await execute(task, run);
      isLost = true;
      return { kind: "failed", taskId: task.taskId, code: "Cancelled", message: "deposed" };
    };
    write(name);
    await t.world.runUntil(() => isLost);
    return () => {
      t.world.execute = execute;
      t.world.newLeader();
    };
  }

  for (const name of ["a", "new"]) {
    const others = name === "a" ? {} : { a: old };
    for (const isRewritten of [false, true]) {
      const unless = isRewritten ? "unless it was rewritten" : "after an outside chmod";
      const touch = () =>
        isRewritten ? rewrite(name) : nextCtime().then(() => fs.chmod(host(name), 0o644));

      it(`deletes "${name}" ${unless}`, async () => {
        const resume = await loseUpload(name);
        await touch();
        unlink(name);
        resume();
        await t.world.settle();
        const left = await fs.readFile(host(name), "utf8").catch(() => undefined);
        assert.equal(left, isRewritten ? theirs : undefined);
      });

      it(`overwrites "${name}" ${unless}`, async () => {
        const resume = await loseUpload(name);
        await touch();
        const ours = write(name);
        resume();
        const files = isRewritten ? { [name]: theirs, [`${name}~`]: ours } : { [name]: ours };
        await expect({ ...others, ...files }, isRewritten ? ["copy"] : []);
      });
    }
  }
});

describe("write-back of a file that a union copies from a local layer", function () {
  this.timeout(60_000);
  const { t, host, inode, rewrite, sync, unlink, rename, expect } = useLocalFiles(true);

  it("keeps a rewrite of the original that comes during the copy", async () => {
    await fs.rename(host("a"), host("../cold/x"));
    await sync();
    t.onUploaded = () => rewrite("../cold/x");
    rename("x", "y");
    await t.world.settle();
    assert.equal(await fs.readFile(host("../cold/x"), "utf8"), theirs);
  });

  it("keeps a rewrite of the copy that comes before the retry of the rename", async () => {
    await fs.rename(host("a"), host("../cold/x"));
    await sync();
    t.runs = 2;
    t.beforeRetry = () => rewrite("y");
    rename("x", "y");
    await t.world.settle();
    t.runs = 1;
    unlink("y");
    await expect({ y: theirs }, ["notDeleted"]);
  });

  for (const when of ["never", "before", "after"]) {
    const what = when === "never" ? "deletes its links" : `keeps a rewrite that comes ${when} that`;
    it(`renames its directory, and then ${what}`, async () => {
      await fs.mkdir(host("../cold/d"));
      await fs.rename(host("a"), host("../cold/d/x"));
      if (when === "never") await fs.link(host("../cold/d/x"), host("../cold/d/y"));
      await sync();
      await sync(undefined, inode("d"));
      await nextCtime();
      if (when === "before") await rewrite("../cold/d/x");
      rename("d", "e");
      await t.world.settle();
      if (when === "after") await rewrite("e/x");
      for (const name of when === "never" ? ["x", "y"] : ["x"])
        t.world.machine.done({ kind: "unlink", parent: inode("e"), name, held: false });
      await t.world.settle();
      const { entries } = await t.ufs.list("e", { limit: 10 });
      const left = entries.map(({ name }) => fs.readFile(host(`e/${name}`), "utf8"));
      assert.deepEqual(await Promise.all(left), when === "never" ? [] : [theirs]);
    });
  }
});
