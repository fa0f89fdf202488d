/** Tests the commands that copy trees between the local disk and a real cluster. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { FileLocations } from "../../../src/api/schemas/files.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { withCluster } from "../../support/local-cluster.ts";
import { withTempDir } from "../../support/temp-dir.ts";
import { weir, weirJson } from "../support/weir-command.ts";

const size = { masters: 1, workers: 1, startTimeoutMs: 60_000 } as const;

describe("weir fs put and get", () => {
  it("keep a tree intact through a rename and write-back, and from a mounted UFS", () =>
    withTempDir((local) =>
      withCluster({ ...size, directory: join(local, "cluster") }, async (cluster) => {
        const ok = async (...args: string[]) => {
          const { status, stdout, stderr } = await weir(cluster.configPath, "fs", ...args);
          assert.equal(status, 0, stderr);
          return stdout;
        };
        const tree = makeTree(join(local, "tree"));
        const assertSame = (copy: string) =>
          execFileSync("diff", ["-r", "--no-dereference", tree, copy]);

        await ok("put", "--recursive", tree, "/copy");
        await ok("persist", "--wait", "/copy");
        assertSame(join(cluster.directory, "root", "copy"));
        // A slow worker keeps the rename queued, although all files count as persisted.
        cluster.workers[0]!.pause();
        await ok("mv", "/copy", "/kept");
        const renamed = join(cluster.directory, "root", "kept");
        const waits = ["/kept", "/kept/3/text"].map((path) =>
          ok("persist", "--wait", path).then(() => existsSync(renamed)),
        );
        await Promise.race([...waits, sleep(3000)]);
        cluster.workers[0]!.resume();
        assert.deepEqual(await Promise.all(waits), [true, true]);
        await ok("get", "--recursive", "/kept", join(local, "back"));
        assertSame(join(local, "back"));
        assertSame(renamed);

        await ok("mount", "/tree", `file://${tree}`, "--read-only");
        await ok("get", "--recursive", "/tree", join(local, "mounted"));
        assertSame(join(local, "mounted"));

        const content = readFileSync(join(tree, "3", "text"));
        const sha256 = createHash("sha256").update(content).digest("hex");
        assert.equal(await ok("checksum", "/kept/3/text"), `${sha256}  /kept/3/text\n`);
        const { workers } = await weirJson<FileLocations>(
          cluster.configPath,
          ...["fs", "stat", "--locations", "/kept/3/text"],
        );
        assert.deepEqual(
          workers.map(({ bytes }) => bytes),
          [content.length],
        );
      }),
    )).timeout(240_000);
});

/** Creates a small tree with directories, valid and dangling links, an empty file and odd names. */
function makeTree(tree: string): string {
  for (let i = 0; i < 5; i++) {
    const directory = join(tree, String(i));
    mkdirSync(directory, { recursive: true });
    writeFileSync(join(directory, "text"), `line ${i}\n`.repeat(200 + i));
    writeFileSync(join(directory, "grün & blau"), "x".repeat(i));
  }
  symlinkSync("../1/text", join(tree, "2", "link"));
  symlinkSync("nowhere", join(tree, "2", "dangling"));
  return tree;
}
