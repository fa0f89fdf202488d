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
  it("keep a tree intact through a rename and write-back, and from a mounted UFS, with the modes of cp", () =>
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

        await compareModesWithCp(ok, local);
      }),
    )).timeout(240_000);
});

/** Copies a tree onto a partly existing one with each command, and with cp(1). */
async function compareModesWithCp(fs: (...args: string[]) => Promise<string>, local: string) {
  const shell = (script: string) => String(execFileSync("sh", ["-ec", script], { cwd: local }));
  const modesIn = (directory: string) => shell(`find ${directory} -printf '%P %m\\n' | sort`);
  shell(`
    mkdir -p from/t/private from/t/shared from/t/old from/t/read-only onto/t/old
    cd from/t; touch private/f open setuid secret old/f read-only/f ../../onto/t/old/f
    chmod 700 private; chmod 777 shared; chmod 666 open; chmod 4755 setuid; chmod 600 secret
    chmod 555 read-only; cd ../..; chmod 700 onto/t/old; chmod 600 onto/t/old/f
    cp -a onto by-cp; cp -a onto by-get; cp -r from/t by-cp`);
  await fs("mount", "/from", `file://${local}/from`, "--read-only");
  for (const name of ["by-put", "by-copy", "by-preserve"])
    await fs("put", "--recursive", join(local, "onto"), `/${name}`);
  await fs("get", "--recursive", "/from/t", join(local, "by-get/t"));
  await fs("put", "--recursive", join(local, "from/t"), "/by-put/t");
  await fs("cp", "--recursive", "/from/t", "/by-copy");
  await fs("cp", "--recursive", "--preserve", "/by-copy/t", "/by-preserve");
  await fs("persist", "--wait", "/");
  for (const copy of [
    "by-get",
    "cluster/root/by-put",
    "cluster/root/by-copy",
    "cluster/root/by-preserve",
  ])
    assert.equal(modesIn(`${copy}/t`), modesIn("by-cp/t"), copy);

  // The mode shows the ACL's mask, 0640, although the group may not read.
  await fs("acl", "/by-copy/t/secret", "--modify", "u:7:r");
  await fs("cp", "/by-copy/t/secret", "/plain");
  await fs("cp", "--preserve", "/by-copy/t/secret", "/preserved");
  assert.match(await fs("acl", "/plain"), /user::rw-\ngroup::---\nother::---/);
  assert.match(await fs("acl", "/preserved"), /user:7:r--\ngroup::---/);
  shell("chmod -R u+w from by-cp by-get cluster/root");
}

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
