import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { cp, mkdir } from "node:fs/promises";
import { join } from "node:path";
import { openJournalFiles } from "../../../src/journal/files.ts";
import { isDirectoryLocked, tryLockDirectory } from "../../../src/lib/os/directory-lock.ts";
import { TierDirectory } from "../../../src/worker/tiers/directory.ts";
import { withTempDir } from "../../support/temp-dir.ts";

const source = (path: string) => new URL(`../../../src/${path}`, import.meta.url).href;

/** Runs a module in a new process, and returns its output. */
function run(prefix: readonly string[], script: string): string {
  const node = [process.execPath, "--import=tsx", "--no-warnings", "--input-type=module"];
  const [command, ...args] = [...prefix, ...node, "-e", script];
  return execFileSync(command, args, { encoding: "utf8" }).trim();
}

describe("the lock of a directory", () => {
  it("has one holder until it is released, and does not pass to a copy", () =>
    withTempDir(async (root) => {
      const [original, copy] = [join(root, "original"), join(root, "copy")];
      await mkdir(original);
      const lock = (await tryLockDirectory(original))!;
      assert.equal(await tryLockDirectory(original), undefined);
      await cp(original, copy, { recursive: true });
      assert.equal(await isDirectoryLocked(copy), false);
      lock.release();
      const next = (await tryLockDirectory(original))!;
      lock.release();
      assert.equal(await isDirectoryLocked(original), true);
      next.release();
    }));

  it("works without koffi [slow]", () =>
    withTempDir(async (root) => {
      const [held, free] = [join(root, "held"), root];
      await mkdir(held);
      const lock = (await tryLockDirectory(held))!;
      const script = `
        process.dlopen = () => { throw new Error("no addons"); };
        const { tryLockDirectory } = await import("${source("lib/os/directory-lock.ts")}");
        for (const path of ${JSON.stringify([held, free, free])})
          console.log((await tryLockDirectory(path)) !== undefined);`;
      assert.equal(run([], script), "false\ntrue\nfalse");
      lock.release();
    })).timeout(60_000);

  it("keeps a master and a worker in another container out [slow] [needs: netns]", () =>
    withTempDir(async (root) => {
      const journal = await openJournalFiles(join(root, "journal"));
      const tier = await TierDirectory.open(join(root, "tier"), "SSD", 1);
      const script = `
        const { openJournalFiles } = await import("${source("journal/files.ts")}");
        const { TierDirectory } = await import("${source("worker/tiers/directory.ts")}");
        const tell = (opening) => opening.then(() => "opened", ({ code }) => code).then(console.log);
        await tell(openJournalFiles("${root}/journal"));
        await tell(TierDirectory.open("${root}/tier", "SSD", 1));`;
      const container = ["unshare", "--net", "--pid", "--fork", "--mount-proc"];
      assert.equal(run(container, script), "Busy\nBusy");
      await Promise.all([journal.close(), tier.close()]);
    })).timeout(60_000);
});
