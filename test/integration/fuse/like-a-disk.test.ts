/** Tests file handles, standard mount options and execute-only files on mounts of a cluster. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { logOfMount } from "../../../src/cli/fuse-mounts/background.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { mountAt } from "../../../src/lib/os/mount-table.ts";
import { identify, isAlive } from "../../../src/lib/os/process-identity.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster, programOf } from "../../support/local-cluster.ts";
import { configOfUser } from "../../support/users.ts";

const run = promisify(execFile);

describe("a mount, like a disk, [needs: fuse] [needs: root]", function () {
  this.timeout(180_000);
  let home: string;
  let mnt: string;
  let cluster: LocalCluster;
  let admin: WeirClient;
  const processes: Parameters<typeof isAlive>[0][] = [];

  const sh = async (script: string, uid = 0) =>
    (await run("sh", ["-euc", script], { cwd: home, uid, gid: uid })).stdout.trim();
  const weir = (...args: string[]) =>
    run(process.execPath, [...programOf("cli"), "fuse", ...args, "--config", cluster.configPath]);
  const write = (path: string, text: string) => admin.writeFile(path, Buffer.from(text));

  /** Replaces the mount with a new one, for which the kernel knows no inodes. */
  async function mount(options: string): Promise<void> {
    if (mountAt(mnt) !== undefined) await unmount(mnt, { lazy: true });
    const { stdout } = await weir("mount", mnt, "-o", options, "--json");
    processes.push(identify((JSON.parse(stdout) as { supervisorPid: number }).supervisorPid)!);
  }

  before(async () => {
    home = await fs.mkdtemp(join(tmpdir(), "weir-disk-"));
    mnt = join(home, "mnt");
    await fs.chmod(home, 0o755);
    const options = { directory: home, masters: 1, workers: 1, startTimeoutMs: 60_000 } as const;
    cluster = await LocalCluster.start(options);
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
  });
  after(async () => {
    if (mountAt(mnt) !== undefined) await unmount(mnt, { lazy: true });
    const haveEnded = async () => !processes.some(isAlive);
    await eventually("the mounts' processes to end", haveEnded, 120_000);
    await admin?.close();
    await cluster?.close();
    await fs.rm(logOfMount(mnt, process.env), { force: true });
    await fs.rm(home, { recursive: true, force: true });
  });

  describe("opens a file handle", () => {
    const python = async (...args: string[]) =>
      (await run("python3", [join(import.meta.dirname, "file-handles.py"), ...args])).stdout.trim();
    const open = (...handleAndName: string[]) => python("open", mnt, ...handleAndName);
    const handles: Record<string, string> = {};

    before(async () => {
      await mount("allow_other");
      await sh(`mkdir -p mnt/in/a/b mnt/in/leaving mnt/out; cd mnt
        for f in in/a/b/file in/removed in/leaves in/leaving/child in/held out/secret out/linked
        do echo $f > $f; done; ln out/linked in/link`);
      const paths = await sh("cd mnt; find in out");
      for (const path of paths.split("\n")) handles[path] = await python("encode", join(mnt, path));
      await sh("mv mnt/in/a mnt/in/renamed; rm mnt/in/removed");
      await mount("allow_other,subdir=/in");
    });

    it("after a new mount and a rename, and finds a directory's path", async () => {
      assert.equal(await open(handles["in/a/b/file"]!), "in/a/b/file");
      assert.equal(await open(handles["in/a/b"]!), "renamed/b: file");
      assert.equal(await open(await python("encode", mnt), "link"), "out/linked");
    });

    it("unless the file was removed", async () => {
      assert.equal(await open(handles["in/removed"]!), "ESTALE");
    });

    it("unless it is from another cluster", async () => {
      const handle = Buffer.from(handles["in/a/b/file"]!, "hex");
      handle[16]! ^= 1;
      assert.equal(await open(handle.toString("hex")), "ESTALE");
    });

    it("only if the file has a name in the mounted directory", async () => {
      for (const path of ["out", "out/secret", "in"])
        assert.equal(await open(handles[path]!), "ESTALE", path);
      assert.equal(await open(handles["out/linked"]!), "out/linked");
    });

    it("but not of a file that has left the mounted directory while the kernel kept it", async () => {
      await sh("cat mnt/leaves mnt/leaving/child");
      const held = await fs.open(join(mnt, "held"));
      try {
        for (const name of ["held", "leaves", "leaving"])
          await admin.rename(`/in/${name}`, `/out/${name}`);
        await write("/out/leaving/new", "secret");
        const uses = [["in/leaves"], ["in/leaving"], ["in/leaving/child"], ["in/leaving", "new"]];
        for (const [path, ...name] of uses) {
          const isStale = async () => (await open(handles[path!]!, ...name)) === "ESTALE";
          await eventually(`a stale handle of ${path}`, isStale, 30_000);
        }
        assert.equal(await held.readFile("utf8"), "in/held\n");
      } finally {
        await held.close();
      }
    });
  });

  describe("runs a program that is not readable", () => {
    const denied = /Permission denied/;

    before(async () => {
      await mount("allow_other,root_squash");
      await admin.mkdir("/bin", { mode: 0o755 });
      const program = await fs.readFile("/bin/echo");
      for (const [name, mode] of Object.entries({ all: 0o111, owner: 0o100 })) {
        await admin.writeFile(`/bin/${name}`, program, { mode });
        await admin.setAttributes(`/bin/${name}`, { uid: 2001, gid: 2001, mode });
      }
    });

    it("for those who may execute it, and lets none of them read it", async () => {
      assert.equal(await sh("mnt/bin/all other", 2002), "other");
      assert.equal(await sh("mnt/bin/owner owner", 2001), "owner");
      await assert.rejects(sh("cat mnt/bin/all", 2002), denied);
      // The kernel allows root both of these, so only the masters refuse them.
      await assert.rejects(sh("cat mnt/bin/all"), denied);
      await assert.rejects(sh("mnt/bin/owner"), denied);
    });

    it("only for its owner if the mount has a user's token", async () => {
      const { security } = await configOfUser(cluster, { uid: 2001 });
      await fs.writeFile(join(home, "token"), security.token!);
      await admin.setAttributes("/bin/all", { uid: 2002 });
      await mount(`all_squash,token_file=${join(home, "token")}`);
      assert.equal(await sh("mnt/bin/owner owner"), "owner");
      await assert.rejects(sh("mnt/bin/all"));
    });
  });

  describe("takes standard options", () => {
    const flags = () => sh("findmnt -no VFS-OPTIONS mnt");
    const remount = (options: string) => weir("mount", mnt, "-o", options);
    /** Returns which of a new file and a new directory get a new access time from a read. */
    const accessed = (name: string) =>
      sh(`mkdir mnt/${name}; cd mnt/${name}; echo > f; mkdir d; touch -a -d @1000 f d
        cat f >/dev/null; ls d; find f d -maxdepth 0 -newerat @2000`);

    before(async () => {
      await admin.mkdir("/options");
      await mount("allow_other,subdir=/options,ro,noatime,nosymfollow");
    });

    it("and changes them by a remount, while a file stays open", async () => {
      await write("/options/kept", "kept");
      const kept = await fs.open(join(mnt, "kept"));
      try {
        assert.equal(await flags(), "ro,nosuid,nodev,noatime,nosymfollow");
        await remount("remount,rw");
        assert.equal(await flags(), "rw,nosuid,nodev,noatime,nosymfollow");
        assert.equal(await kept.readFile("utf8"), "kept");
      } finally {
        await kept.close();
      }
      await assert.rejects(sh("ln -s kept mnt/link; cat mnt/link"), /Too many levels/);
      assert.equal(await accessed("noatime"), "");
    });

    it("and keeps the changes when its process restarts", async () => {
      await remount("remount,relatime,nodiratime,symfollow");
      await weir("restart", mnt);
      assert.equal(await accessed("nodiratime"), "f");
      assert.equal(await sh("cat mnt/link"), "kept");
    });

    it("but changes nothing if a remount fails", async () => {
      const before = await flags();
      await assert.rejects(remount("remount,ro,subdir=/"), /change "fuse.subdirectory"/);
      const writer = await fs.open(join(mnt, "kept"), "a");
      const readOnly = remount("remount,ro").finally(() => writer.close());
      await assert.rejects(readOnly, /busy.* close the files/);
      assert.equal(await flags(), before);
      await sh("echo more >> mnt/kept");
    });

    it("from mount(8), whose remount repeats those of the mount table", async () => {
      await fs.mkdir(join(home, "sbin"));
      await weir("install-helper", join(home, "sbin/mount.weir"));
      // A private namespace keeps the helper out of this machine's /sbin.
      const script = `mount --bind sbin /sbin; mount -o remount,ro,sync mnt
        touch mnt/refused 2>&1 || mount -o remount,rw mnt; findmnt -no FS-OPTIONS mnt`;
      assert.match(await sh(`unshare --mount sh -euc '${script}'`), /Read-only.*\nrw,sync,/);
    });

    it("so that with sync, others see a write before its file is closed", async () => {
      const file = await fs.open(join(mnt, "synced"), "wx");
      try {
        await file.write("12345");
        assert.equal((await admin.stat("/options/synced")).size, 5);
      } finally {
        await file.close();
      }
    });
  });

  it("stores 1,024 extended attributes on a file, and removes it", async () => {
    await mount("rw");
    const script = `import os
open("mnt/many", "w").close()
try:
    for i in range(2000): os.setxattr("mnt/many", f"user.{i}", b"%d" % i)
except OSError as error: print(i, error.strerror)
print(len(os.listxattr("mnt/many")), os.getxattr("mnt/many", "user.1023"))
os.unlink("mnt/many")`;
    const { stdout } = await run("python3", ["-c", script], { cwd: home });
    assert.equal(stdout, "1024 No space left on device\n1024 b'1023'\n");
  });
});
