/** Runs real programs on a mount of a full cluster: three masters and two workers. */
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import {
  type FileHandle,
  mkdir,
  mkdtemp,
  open,
  readdir,
  readFile,
  rename,
  rm,
  stat,
  symlink,
  writeFile,
} from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text as textOf } from "node:stream/consumers";
import { promisify } from "node:util";
import { logOfMount } from "../../../src/cli/fuse-mounts/background.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { connect } from "../../../src/client/sdk.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../support/eventually.ts";
import { hasPassthrough } from "../../support/kernel-release.ts";
import { ControlledProcess, LocalCluster, programOf } from "../../support/local-cluster.ts";
import { isRoot } from "../../support/users.ts";
import { holdNatsDown } from "../../support/worker-nats.ts";
import { weirIn } from "../support/weir-command.ts";

const run = promisify(execFile);
const nobody = "65534";

describe("a mount of a cluster [needs: fuse]", function () {
  this.timeout(120_000);
  let directory: string;
  let mnt: string;
  let cluster: LocalCluster;
  let mount: ControlledProcess;
  let client: WeirClient;

  const sh = async (script: string, cwd = directory) =>
    (await run("sh", ["-euc", script], { cwd, timeout: 90_000, maxBuffer: 1 << 26 })).stdout;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-fuse-cluster-"));
    mnt = join(directory, "mnt");
    cluster = await LocalCluster.start({ directory, startTimeoutMs: 60_000 });
    mount = cluster.process("fuse", "fuse", []);
    mount.start();
    await mount.ready(60_000);
    client = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
    const tree = join(directory, "tree");
    await mkdir(join(tree, "a/b"), { recursive: true });
    for (let i = 0; i < 60; i++) {
      await writeFile(join(tree, "a", `file-${String(i)}`), Buffer.alloc(i * i * 100, String(i)));
    }
    await writeFile(join(tree, "a/b/größe ✓"), "names beyond ASCII");
    await writeFile(join(tree, "large"), Buffer.alloc(9_000_001, "0123456789abc"));
    await symlink("a/file-7", join(tree, "link"));
    await symlink("nowhere/at all", join(tree, "dangling"));
    await sh(
      "ln a/file-3 hard; chmod 640 a/file-4; touch -d 2001-02-03T04:05:06.250Z a/file-5",
      tree,
    );
  });

  after(async () => {
    await client?.close();
    await mount?.kill();
    while ((await mountedAt(mnt)) !== undefined) await unmount(mnt, { lazy: true });
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  it("matches the UFS directory under diff -r, with a cold and a warm cache", async () => {
    await client.mounts.add("/data", `file://${join(directory, "tree")}`, { readOnly: true });
    await sh("diff -r --no-dereference tree mnt/data; diff -r --no-dereference tree mnt/data");
    await assert.rejects(sh("echo x > mnt/data/new"), /Read-only file system/);
  });

  it("round-trips trees written by cp -a and tar", async () => {
    await sh("cp -a tree mnt/copy; diff -r --no-dereference tree mnt/copy");
    await sh(
      "tar -C tree -cf tree.tar .; mkdir mnt/tar; tar -C mnt/tar -xf tree.tar; diff -r --no-dereference tree mnt/tar",
    );
    const times = await sh(
      "stat -c '%.3Y %a %h' mnt/copy/a/file-5 mnt/copy/a/file-4 mnt/copy/hard",
    );
    const [dated, mode, hard] = times.trim().split("\n");
    assert.equal(dated, "981173106.250 644 1");
    assert.match(mode!, / 640 1$/);
    assert.match(hard!, / 2$/);
  });

  it("A3, A25: appends, overwrites, truncates, renames and links as a local directory does", async () => {
    const script = `
      echo one > f; echo two >> f; echo three >> f; printf X | dd of=f bs=1 seek=1 conv=notrunc status=none
      cat f; truncate -s 3 f; cat f; echo; truncate -s 6 f; od -c f; : > f; wc -c < f; echo again > f; cat f
      echo left > a; echo right > b; mv a b; cat b; mkdir d; mv b d/c; cat d/c; ls -R
      ln d/c e; stat -c %h e; rm d/c; cat e; ln -s e s; readlink s; cat s; rm s
      mkdir -p x/y/z; mv x w; ls w/y; rmdir w/y/z w/y w
      dd if=/dev/zero of=sparse bs=1 count=1 seek=200000 status=none; wc -c < sparse; cksum sparse
      for i in 1 2 3 4 5 6 7 8 9; do echo line $i >> log & done; wait; sort log
      exec 3>open; echo kept >&3; rm open; exec 3>&-; ls; touch -d 2002-02-02T02:02:02Z t; stat -c %Y t`;
    await sh("mkdir local mnt/posix");
    assert.equal(await sh(script, join(mnt, "posix")), await sh(script, join(directory, "local")));
  });

  it("returns the attributes of a removed directory that is still open", async () => {
    const script = `
      mkdir gone; exec 3<gone; chmod 750 gone; rmdir gone
      stat -L --cached=never -c '%F %a %h' /proc/self/fd/3`;
    assert.equal(await sh(script, mnt), "directory 750 0\n");
  });

  it("does not revert changes that a program makes while listing a directory", async () => {
    // Read a few entries at a time, as Go and musl do.
    const script = `
import ctypes, os
os.mkdir("listed"); os.chdir("listed")
names = [f"{i:03}" for i in range(100)]
for name in names: os.mknod(name)
directory, room = os.open(".", os.O_RDONLY), ctypes.create_string_buffer(256)
read_on = lambda: ctypes.CDLL(None).getdents64(directory, room, len(room))
read_on()
os.unlink("090"); os.truncate("091", 7)
while read_on() > 0: [os.stat(name) for name in names[:90]]
print(os.path.exists("090"), os.path.getsize("091"))`;
    assert.equal((await run("python3", ["-c", script], { cwd: mnt })).stdout, "False 7\n");
  });

  it("commits a synchronous write before it returns, for new and existing files", async () => {
    let written = "";
    for (const text of ["first", "second"]) {
      const file = await open(join(mnt, "journal"), "as");
      try {
        await file.write(text);
        written += text;
        assert.equal(await textOf(client.readFile("/journal")), written);
      } finally {
        await file.close();
      }
    }
  });

  it("A1: serves 64 readers of a cold file at once", async () => {
    await sh(
      'cp tree/large mnt/shared; pids=; for i in $(seq 64); do cmp tree/large mnt/data/large & pids="$pids $!"; done; for p in $pids; do wait $p; done',
    );
  });

  it("serves a long read with a few long-lived threads", async () => {
    await sh("head -c 64M /dev/zero > mnt/long");
    await mount.stop();
    mount.start();
    await mount.ready(60_000);
    const seen = new Set<string>();
    const reading = sh("cat mnt/long > /dev/null").then(() => true);
    while (!(await Promise.race([reading, sleep(2)]))) {
      for (const thread of await readdir(`/proc/${String(mount.servers[0]!.pid)}/task`))
        seen.add(thread);
    }
    assert.ok(seen.size < 50, `${String(seen.size)} threads`);
  });

  it("loses no write to files that are truncated while being read", async () => {
    // The open with O_TRUNC races with the close of the last reader's handle.
    const paths = [0, 1, 2].map((i) => join(mnt, `emptied-${String(i)}`));
    let writing = true;
    const readers = paths.map(async (path) => {
      while (writing) await readFile(path).catch(ignoreMissing);
    });
    const writers = paths.map(async (path) => {
      for (let i = 0; i < 60; i++) await writeFile(path, `content ${String(i)} of ${path}`);
    });
    await Promise.all(writers).finally(() => {
      writing = false;
    });
    await Promise.all(readers);
    for (const path of paths) assert.equal(await readFile(path, "utf8"), `content 59 of ${path}`);
  });

  it("provides close-to-open consistency with other clients", async () => {
    await sh("echo from the mount > mnt/meet");
    const chunks = [];
    for await (const chunk of client.readFile("/meet")) chunks.push(chunk);
    assert.equal(Buffer.concat(chunks).toString(), "from the mount\n");
    await client.writeFile("/meet", Buffer.from("from elsewhere, and longer\n"));
    await sh("until [ \"$(cat mnt/meet)\" = 'from elsewhere, and longer' ]; do sleep 0.1; done");
    await client.remove("/meet");
    await sh("while [ -e mnt/meet ]; do sleep 0.1; done");
  });

  it("shows an open file the writes in place of another client", async () => {
    await client.writeFile("/series", Buffer.from("0"));
    const reader = await open(join(mnt, "series"));
    const count = async () => (await reader.read(Buffer.alloc(1), 0, 1, 0)).buffer.toString();
    try {
      assert.equal(await count(), "0");
      const writer = await client.open("/series", "r+");
      for (const next of ["1", "2"]) {
        // HDF5 appends a record, and then counts it in the header. Only the first round changes the size.
        if (next === "1") await writer.write(1, Buffer.from("record"));
        await writer.write(0, Buffer.from(next));
        await writer.sync();
        await eventually(`the count ${next}`, async () => (await count()) === next);
      }
      await writer.close();
    } finally {
      await reader.close();
      await client.remove("/series");
    }
  });

  for (const transport of ["kernel", "native"]) {
    it(`provides close-to-open consistency between mounts, ${transport}`, async () => {
      const mounts = ["one", "two"].map((name) => {
        const by = { WEIR_FUSE_TRANSPORT: transport };
        return cluster.process(name, "fuse", ["--mount", join(directory, name)], by);
      });
      let held: FileHandle | undefined;
      try {
        for (const each of mounts) each.start();
        await Promise.all(mounts.map((each) => each.ready(60_000)));
        const [one, two] = [join(directory, "one", transport), join(directory, "two", transport)];
        await writeFile(one, "version 0");
        held = await open(two);
        assert.equal((await held.readFile()).toString(), "version 0");
        for (let i = 1; i <= 12; i++) {
          // Every second version exceeds the kernel's cached size. The rest differ only in content.
          const text = `version ${String(i % 10).repeat(10 * Math.ceil(i / 2))}`;
          const [writer, reader] = i % 2 === 0 ? [one, two] : [two, one];
          await stat(reader);
          if (i % 3 === 0) {
            await writeFile(`${writer}.new`, text);
            await rename(`${writer}.new`, writer);
          } else await writeFile(writer, text, { flag: "r+" });
          assert.equal(await readFile(reader, "utf8"), text);
          assert.equal(await readFile(reader, "utf8"), text);
        }
        // An open handle can read the whole file even after the file is replaced.
        await writeFile(one, "the last but one");
        await held.close();
        held = await open(two);
        await writeFile(`${one}.new`, "last");
        await rename(`${one}.new`, one);
        await eventually("the name to show the last", async () => (await stat(two)).size === 4);
        const { buffer, bytesRead } = await held.read();
        assert.equal(buffer.toString("utf8", 0, bytesRead), "the last but one");
      } finally {
        await held?.close();
        await Promise.all(mounts.map((each) => each.stop()));
      }
    });
  }

  it("reads an immutable file by passthrough, even once unmarked and replaced [needs: root]", async () => {
    const [before, after] = [Buffer.alloc(3_000_000, "before"), Buffer.alloc(2_000_000, "after")];
    await client.writeFile("/passed", before, { writeType: "MUST_CACHE" });
    await client.policies.set("/passed", { immutable: true });
    const reader = await open(join(mnt, "passed"));
    try {
      const stats = await readFile(join(mnt, ".weir/stats"), "utf8");
      assert.match(stats, hasPassthrough ? /"passedFiles":[1-9]/ : /"passedFiles":0/);
      await client.policies.clear("/passed", ["immutable"]);
      await client.writeFile("/passed", after);
      assert((await readFile(join(mnt, "passed"))).equals(after));
      const { bytesRead, buffer } = await reader.read(
        Buffer.alloc(after.length),
        0,
        after.length,
        0,
      );
      assert(buffer.subarray(0, bytesRead).equals(before.subarray(0, after.length)));
    } finally {
      await reader.close();
    }
  });

  it("uses the kernel transport for a user who has fusermount but no fusermount3 [needs: root]", async () => {
    const home = join(directory, "nobody");
    // /dev/fuse is usually world-accessible. To avoid changing the host where it is not, the user
    // gets a private device in a mount namespace. The read capability gives access to the source
    // code.
    const script = `
      mkdir ${home}; mount -t tmpfs none ${home}; mknod -m 666 ${home}/fuse c 10 229; mount --bind ${home}/fuse /dev/fuse
      ln -s "$(command -v fusermount)" ${home}/
      exec setpriv --reuid ${nobody} --regid ${nobody} --clear-groups --inh-caps +dac_read_search --ambient-caps +dac_read_search env PATH=${home} "$@"`;
    const program = [process.execPath, ...programOf("fuse"), "--config", cluster.configPath];
    const own = new ControlledProcess({
      name: "unprivileged",
      logPath: `${home}.log`,
      environment: { HOME: home },
      command: "unshare",
      args: ["--mount", "sh", "-euc", script, "sh", ...program, "--mount", join(home, "mnt")],
    });
    await sh("chmod o+x .; mkdir -m 777 mnt/for-all");
    own.start();
    try {
      await own.ready(60_000);
      assert.match(await own.log(), /mounted through the kernel transport/);
      const there = `nsenter --target ${String(own.pid)} --mount --setuid ${nobody} --setgid ${nobody}`;
      const said = await sh(
        `${there} sh -euc 'cd ${home}/mnt; echo mine > for-all/f; cat for-all/f; ! touch roots'`,
      );
      assert.equal(said, "mine\n");
      assert.equal(await sh("cat mnt/for-all/f; stat -c %u mnt/for-all/f"), `mine\n${nobody}\n`);
      assert.equal(await own.stop(), 0);
    } finally {
      await own.kill();
    }
  });

  it("persists written files to the UFS", async () => {
    await sh("mkdir mnt/kept; cp tree/large mnt/kept/; echo small > mnt/kept/small");
    await client.replicas.persist("/kept", { wait: true });
    await sh("cmp tree/large root/kept/large; cat root/kept/small");
  });

  it("keeps every acknowledged file when the leader is killed", async () => {
    const creating = sh("mkdir kill; for i in $(seq 150); do echo $i > kill/f$i; done", mnt);
    await sh("until [ -e mnt/kill/f40 ]; do sleep 0.02; done");
    const roles = await Promise.all(
      client.masters.each.map((each) =>
        each.call(masterApi.status, { exact: false }, { deadlineMs: 5000 }),
      ),
    );
    const leader = cluster.masters[roles.findIndex((each) => each.role === "leader")]!;
    await leader.kill();
    await creating;
    assert.equal(
      (await sh("ls kill | wc -l; cat kill/f1 kill/f77 kill/f150", mnt)).trim(),
      "150\n1\n77\n150",
    );
    leader.start();
    await leader.ready(60_000);
  });

  it("completes a write when a worker in its chain is killed", async () => {
    await sh("head -c 60000000 /dev/urandom > random");
    const [victim] = cluster.workers;
    const copying = sh("(head -c 30000000; sleep 1; cat) < random > mnt/random");
    await sh(
      "until [ $(stat -c %s mnt/random 2>/dev/null || echo 0) -ge 20000000 ]; do sleep 0.05; done",
    );
    await victim!.kill();
    await copying;
    await sh("cmp random mnt/random");
    victim!.start();
    await victim!.ready(60_000);
  });

  it("blocks fsync while all holders of the file restart", async () => {
    await client.writeFile("/unstored", Buffer.from("in no store"), { writeType: "MUST_CACHE" });
    const file = await open(join(mnt, "unstored"), "r+");
    await Promise.all(cluster.workers.map((each) => each.kill()));
    const syncing = file.sync().finally(() => file.close());
    for (const each of cluster.workers) each.start();
    await Promise.all([syncing, ...cluster.workers.map((each) => each.ready(60_000))]);
  });

  it("blocks programs that need NATS during an outage, and resumes them afterwards", async () => {
    const far = cluster.process("far", "fuse", ["--mount", join(directory, "far")], {
      WEIR_CLIENT_SHORT_CIRCUIT: "false",
    });
    far.start();
    try {
      await far.ready(60_000);
      await sh("head -c 5000000 /dev/urandom > far-away; cp far-away mnt/; ls far");
      const release = await holdNatsDown(...cluster.workers);
      const programs = [
        sh("cmp far-away far/far-away"),
        sh("cp far-away far/new; cmp far-away mnt/new"),
      ];
      // Operations that need no remote data still work.
      await sh("mkdir far/made; ls far/made; rmdir far/made");
      release();
      await Promise.all(programs);
    } finally {
      await far.stop();
    }
  });

  it("A2: fails open files when it is killed, and works at the same path after a restart", async () => {
    await writeFile(join(mnt, "held"), "kept");
    const [reader, writer] = [await open(join(mnt, "held")), await open(join(mnt, "torn"), "w")];
    await mount.kill();
    await assert.rejects(writer.write("lost"), { code: "ENOTCONN" });
    await assert.rejects(readdir(mnt), { code: "ENOTCONN" });
    mount.start();
    await mount.ready(60_000);
    assert.equal(await readFile(join(mnt, "held"), "utf8"), "kept");
    await writeFile(join(mnt, "after"), "new");
    await assert.rejects(reader.stat(), { code: "ENOTCONN" });
    await Promise.allSettled([reader.close(), writer.close()]);
    assert.equal(await readFile(join(mnt, "after"), "utf8"), "new");
  });

  it("releases its old locks as soon as it restarts after a kill", async () => {
    const script =
      "import fcntl, sys; f = open('locked', 'w'); fcntl.lockf(f, fcntl.LOCK_EX | fcntl.LOCK_NB); print('has it', flush=True); sys.stdin.read()";
    const owner = spawn("python3", ["-c", script], {
      cwd: mnt,
      stdio: ["pipe", "pipe", "inherit"],
    });
    await once(owner.stdout, "data");
    await mount.kill();
    mount.start();
    await mount.ready(60_000);
    const next = run("python3", ["-c", script], { cwd: mnt });
    next.child.stdin!.end();
    assert.equal((await next).stdout, "has it\n");
    owner.stdin.end();
    await once(owner, "exit");
  });

  describe("with additional mounts from the command line", () => {
    const weir = (...args: readonly string[]) =>
      run(process.execPath, [...programOf("cli"), ...args], {
        env: { ...process.env, LC_ALL: "C" },
      });
    const others: string[] = [];
    /** Returns an additional mount point that is cleaned up afterwards. */
    const place = (name: string) => {
      others.push(join(directory, name));
      return join(directory, name);
    };

    before(async () => {
      if (mount.running) return;
      mount.start();
      await mount.ready(60_000);
    });
    afterEach(async () => {
      for (const each of others.splice(0)) {
        if ((await mountedAt(each)) !== undefined) await unmount(each, { lazy: true });
      }
    });

    it("starts them in the background, lists them, unmounts idle ones and cleans up dead ones", async () => {
      const at = place("of a directory");
      await sh("mkdir mnt/shown; echo 1 > mnt/shown/file");
      const config = ["--config", cluster.configPath];
      // The command learns the outcome even if nothing can be logged.
      const mounting = ["fuse", "mount", at, ...config, "--log", "/dev/full"];
      await assert.rejects(weir(...mounting, "-o", "subdir=/none"), /Cannot mount the .*"\/none"/);
      const uid = isRoot ? 1234 : process.getuid!();
      const options = `subdir=/shown,uid=${uid}`;
      const { stdout } = await weir(...mounting, "-o", options, "--json");
      const { supervisorPid } = JSON.parse(stdout) as { supervisorPid: number };
      assert.equal(await sh("stat -c '%n %u' *; cat file", at), `file ${uid}\n1\n`);
      const listed = async () => {
        const { stdout: text } = await weirIn({}, ["fuse", "ls", "--json"]);
        return (JSON.parse(text) as Listed[]).find((each) => each.directory === at);
      };
      const { state, cluster: name } = (await listed())!;
      assert.deepEqual([state, name], ["running", cluster.config.clusterName]);

      const umount = () => weirIn({}, ["fuse", "unmount", at]);
      const user = await open(join(at, "file"));
      assert.match((await umount()).stderr, /used by .*\(process \d+, at ".*\/file"\)/);
      process.kill(supervisorPid, "SIGKILL");
      await eventually("the mount to be dead", async () =>
        (await listed())!.state === "dead" ? true : undefined,
      );
      const sdk = await connect({
        configFile: cluster.configPath,
        settings: { "fuse.mountPoint": at },
      });
      const problems = await sdk.problems().finally(() => sdk.close());
      assert.equal(problems.at(-1)?.kind, "deadMount");
      await assert.rejects(user.stat(), /ENOTCONN|ECONNABORTED/);
      await user.close();
      assert.equal((await umount()).status, 0);
      assert.equal(await mountedAt(at), undefined);
      assert.match((await umount()).stderr, /it is not a Weir mount/);
    });

    it("supports mount(8), /etc/fstab and umount(8) [needs: root]", async () => {
      const at = place("of-mount-8");
      const type = `weir-test-${String(process.pid)}`;
      const helper = `/sbin/mount.${type}`;
      const fstab = join(directory, "fstab");
      await mkdir(at);
      await writeFile(
        fstab,
        `${cluster.configPath} ${at} ${type} ro,allow_other,_netdev,nofail 0 0\n`,
      );
      try {
        await weir("fuse", "install-helper", helper);
        await sh(`mount --fstab ${fstab} --all; mount --fstab ${fstab} --all; ls ${at}`);
        await sh(`findmnt -no VFS-OPTIONS ${at} | grep -q ^ro,nosuid,nodev`);
        await assert.rejects(sh(`echo 1 > ${at}/new`), /Read-only file system/);
        await assert.rejects(
          sh(`mount -t ${type} -o nonsense ${cluster.configPath} ${directory}/root`),
          /the option "nonsense": expected one of ro, /,
        );
        const bound = place("bound");
        await sh(`mkdir ${bound}; mount --bind ${at} ${bound}; umount ${at}; ls ${bound}`);
        assert.equal(await mountedAt(at), undefined);
        const user = await open(bound);
        const umount = await weirIn({}, ["fuse", "unmount", "--lazy", bound]);
        assert.equal(umount.status, 0, umount.stderr);
        await user.close();
      } finally {
        await rm(helper, { force: true });
        await rm(logOfMount(at, process.env), { force: true });
      }
    });
  });

  it("commits pending writes and unmounts on SIGTERM", async () => {
    await sh("echo last words > mnt/last");
    assert.equal(await mount.stop(), 0);
    assert.equal(await mountedAt(mnt), undefined);
    const log = await readFile(join(directory, "fuse.log"), "utf8");
    assert(!log.includes('"uncaught"'));
    const chunks = [];
    for await (const chunk of client.readFile("/last")) chunks.push(chunk);
    assert.equal(Buffer.concat(chunks).toString(), "last words\n");
  });
});

interface Listed {
  readonly directory: string;
  readonly state: string;
  readonly cluster: string;
}

function ignoreMissing(error: NodeJS.ErrnoException): undefined {
  if (error.code !== "ENOENT") throw error;
}
