/**
 * Runs real programs on a real mount of an in-memory file system. test/integration runs them on a
 * full cluster.
 */
import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdir, mkdtemp, readFile, rm, stat, symlink, writeFile } from "node:fs/promises";
import { constants as osConstants, tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { mountedAt } from "../../src/fuse/mount-point.ts";
import { unmount } from "../../src/lib/os/unmount.ts";
import { isDeadMount } from "../../src/lib/os/dead-mount.ts";
import { eventually } from "../support/eventually.ts";
import { isRoot } from "../support/users.ts";

const run = promisify(execFile);
const sh = (script: string, cwd: string) =>
  run("sh", ["-euc", script], { cwd, timeout: 60_000, maxBuffer: 1 << 26 });

const transports = ["native", "kernel"] as const;
type Transport = (typeof transports)[number];

/** Starts a mount in a child process, so that this process can access it without deadlock. */
async function startMount(
  directory: string,
  transport: Transport,
  { stderr = "inherit", settings = {} }: { stderr?: "inherit" | "ignore"; settings?: object } = {},
): Promise<ChildProcess> {
  const child = spawn(
    process.execPath,
    ["--import=tsx", join(import.meta.dirname, "../support/fakes/memory-mount.ts"), directory],
    {
      stdio: ["ignore", "pipe", stderr],
      env: { ...process.env, WEIR_FUSE_TRANSPORT: transport, ...settings },
    },
  );
  const [ready] = (await Promise.race([once(child.stdout, "data"), once(child, "exit")])) as [
    unknown,
  ];
  assert.match(String(ready), /^READY/, "the mount process came up");
  return child;
}

async function end(child: ChildProcess, signal: NodeJS.Signals): Promise<number | null> {
  if (child.exitCode !== null || child.signalCode !== null) return child.exitCode;
  child.kill(signal);
  const [code] = (await once(child, "exit")) as [number | null];
  return code;
}

for (const transport of transports) {
  describe(`a mount with the ${transport} transport [needs: fuse]`, function () {
    this.timeout(60_000);
    let scratch: string;
    let mnt: string;
    let server: ChildProcess;

    before(async () => {
      scratch = await mkdtemp(join(tmpdir(), "weir-fuse-"));
      mnt = join(scratch, "mnt");
      server = await startMount(mnt, transport);
      const tree = join(scratch, "tree");
      await mkdir(join(tree, "a/b"), { recursive: true });
      for (let i = 0; i < 50; i++) {
        await writeFile(join(tree, "a", `file-${String(i)}`), Buffer.alloc(i * 1000, i));
      }
      await writeFile(join(tree, "a/b/größe ✓"), "names beyond ASCII");
      await writeFile(join(tree, "large"), Buffer.alloc(3_000_001, "0123456789"));
      await symlink("a/file-7", join(tree, "link"));
      await symlink("nowhere/at all", join(tree, "dangling"));
      await sh(
        "ln a/file-3 hard; chmod 640 a/file-4; touch -a -d 2001-02-03T04:05:06Z a/file-5; touch -m -d 1999-12-31T23:59:59.250Z a/file-5",
        tree,
      );
    });

    after(async () => {
      await end(server, "SIGKILL");
      await unmount(mnt, { lazy: true }).catch(() => undefined);
      await rm(scratch, { recursive: true, force: true });
    });

    it("preserves times, modes, symbolic links and hard links under cp -a", async () => {
      await sh("cp -a tree mnt/copy; diff -r --no-dereference tree mnt/copy", scratch);
      const shown = (directory: string) =>
        sh(
          "find . -not -type d -printf '%p %y %m %n %s %l %T@\\n' | sed -E 's/([.][0-9]{3})[0-9]*$/\\1/' | sort",
          directory,
        );
      assert.equal(
        (await shown(join(mnt, "copy"))).stdout,
        (await shown(join(scratch, "tree"))).stdout,
      );
      const { stdout } = await sh("stat -c '%X %.3Y' mnt/copy/a/file-5", scratch);
      assert.equal(stdout.trim(), "981173106 946684799.250");
    });

    it("is detected as dead once its process is killed, even if its root is still cached", async () => {
      const directory = join(scratch, "killed");
      const killed = await startMount(directory, transport);
      await stat(directory);
      await end(killed, "SIGKILL");
      try {
        assert(await isDeadMount(directory));
      } finally {
        await unmount(directory, { lazy: true });
      }
    });

    it("round-trips a tar archive", async () => {
      await sh(
        "tar -C tree -cf tree.tar . ; mkdir mnt/tar; tar -C mnt/tar -xf tree.tar; diff -r --no-dereference tree mnt/tar",
        scratch,
      );
      await sh(
        "tar -C mnt/tar -cf again.tar .; mkdir again; tar -C again -xf again.tar; diff -r --no-dereference tree again",
        scratch,
      );
    });

    it("appends, overwrites, truncates and renames as a local directory does", async () => {
      const script = `
      mkdir w; cd w
      echo one > f; echo two >> f; printf X | dd of=f bs=1 seek=1 conv=notrunc status=none
      cat f; truncate -s 3 f; cat f; echo; truncate -s 6 f; od -c f; : > f; wc -c < f
      echo left > a; echo right > b; mv a b; cat b; mkdir d; mv b d/c; cat d/c; ls -R
      ln -s d/c s; readlink s; rm s; rmdir d 2>&1 | sed 's/.*: //' ; rm -r d; ls
      mkfifo p; stat -c %F p; rm p; chmod 604 f; stat -c '%a %s' f; exec 3>open; rm open; echo kept >&3; ls -A
      mkdir e; exec 4<>e/f; echo kept >&4; rm e/f; ls -A e; mv e g; cat /proc/self/fd/4 | wc -l; exec 4>&-; until rmdir g; do sleep 0.1; done 2> /dev/null; ls -A
      echo old > r; exec 5<r; echo new > n; mv n r; cat r; cat <&5; ls -A`;
      await mkdir(join(scratch, "local"));
      const local = await sh(script, join(scratch, "local"));
      const mounted = await sh(script, mnt);
      assert.equal(mounted.stdout, local.stdout);
    });

    it("returns the errors that programs expect", async () => {
      const script = `
      mkdir e; cd e; mkdir dir; echo x > file
      for command in 'cat missing' 'mkdir dir' 'rmdir file' 'cat file/below' 'ln file file' 'rmdir .'; do
        LC_ALL=C $command 2>&1 | sed 's/.*: //' || true
      done`;
      await mkdir(join(scratch, "errors"));
      const { stdout } = await sh(script, mnt);
      assert.deepEqual(stdout.trim().split("\n"), [
        "No such file or directory",
        "File exists",
        "Not a directory",
        "Not a directory",
        "File exists",
        "Invalid argument",
      ]);
    });

    it("supports FIFOs, sockets and devices [needs: root]", async () => {
      const script = `
      mkdir nodes; cd nodes; mkfifo p; mknod c c 240 70000; mknod b b 7 3; stat -c '%F %t %T' p c b
      perl -MIO::Socket::UNIX -e 'IO::Socket::UNIX->new(Local => "s", Listen => 1) or die'; stat -c %F s`;
      await mkdir(join(scratch, "nodes"));
      const local = await sh(script, join(scratch, "nodes"));
      const mounted = await sh(script, mnt);
      assert.equal(mounted.stdout, local.stdout);
    });

    it("supports extended attributes and queries for their size", async () => {
      const script = String.raw`
      use strict; use Errno;
      my %call = $ENV{ARCH} eq "arm64" ? (set => 5, get => 8, list => 11, remove => 14)
                                       : (set => 188, get => 191, list => 194, remove => 197);
      sub outcome { my $done = shift; $done >= 0 ? $done : (grep { $!{$_} } qw(ENODATA EEXIST ERANGE ENOTSUP E2BIG))[0] // "$!" }
      sub call { my ($name, @of) = @_; outcome(syscall($call{$name}, @of)) }
      sub show { my ($name, $size, @of) = @_; my $room = "\0" x $size;
        my $length = outcome(syscall($call{$name}, @of, $room, $size));
        $length =~ /^\d+$/ && $size > 0 ? join(",", split /\0/, substr($room, 0, $length), -1) : $length }
      open(my $f, ">", "f"); close $f;
      my $long = join("", map chr, 1 .. 255) x 200;
      print "$_\n" for
        show("get", 100, "f", "user.a"), show("list", 100, "f"),
        call("set", "f", "user.a", "1", 1, 2), call("set", "f", "user.a", "1", 1, 1),
        call("set", "f", "user.a", "2", 1, 1), show("get", 100, "f", "user.a"),
        call("set", "f", "user.a", $long, length $long, 0),
        show("get", 0, "f", "user.a"), show("get", 100, "f", "user.a"),
        show("get", 65536, "f", "user.a") eq $long ? "same" : "other",
        call("set", "f", "user.gr\xc3\xb6\xc3\x9fe", "", 0, 0), show("list", 0, "f"),
        show("list", 5, "f"), show("list", 100, "f"),
        call("set", "f", "nowhere.a", "1", 1, 0), call("set", "f", "user.b", $long x 2, 65537, 0),
        call("remove", "f", "user.a"), call("remove", "f", "user.a"), show("list", 100, "f");
      open($f, ">", "f"); print $f "the kernel asked for security.capability\n"; close $f; print \`cat f\`;`;
      await mkdir(join(mnt, "xattr"));
      const { stdout } = await run("perl", ["-e", script.replaceAll("\\`", "`")], {
        cwd: join(mnt, "xattr"),
        env: { ...process.env, ARCH: process.arch },
      });
      assert.deepEqual(stdout.trim().split("\n"), [
        ...["ENODATA", "", "ENODATA", "0", "EEXIST", "1", "0"],
        ...["51000", "ERANGE", "same", "0", "20", "ERANGE", "user.a,user.größe,"],
        ...["ENOTSUP", "E2BIG", "0", "ENODATA", "user.größe,"],
        "the kernel asked for security.capability",
      ]);
    });

    it("A1: serves 64 concurrent readers and stays responsive", async () => {
      await sh("cp tree/large mnt/shared", scratch);
      const script =
        'for i in $(seq 64); do cmp ../tree/large shared & pids="$pids $!"; done; for p in $pids; do wait $p; done';
      const readers = sh(`pids=; ${script}`, mnt);
      await sh("ls -l >/dev/null; echo alive > other; cat other", mnt);
      await readers;
    });

    it("reports its activity through control files", async () => {
      await sh("echo 12345 > told; cat told", mnt);
      const { stdout } = await sh("ls -A | grep weir || true; cat .weir/stats", mnt);
      const [mount, ...operations] = stdout
        .trim()
        .split("\n")
        .map((line) => JSON.parse(line) as Record<string, unknown>);
      assert.equal(mount!["transport"], transport);
      assert.ok(Number(mount!["writtenBytes"]) >= 6);
      assert.ok(operations.some(({ operation, count }) => operation === "write" && count !== 0));
      await assert.rejects(
        sh("rm -r .weir", mnt),
        isRoot ? /Read-only file system/ : /Permission denied/,
      );
      if (transport === "native") return;
      const script = `
        head -n 1 .weir/accesslog > ../line &
        until [ -s ../line ]; do cat missing 2> /dev/null || true; done; wait; cat ../line`;
      const line = JSON.parse((await sh(script, mnt)).stdout) as Record<string, unknown>;
      assert.equal(line["uid"], process.getuid!());
    });

    it("shows the space of the file system to df", async () => {
      const { stdout } = await sh("stat -f -c '%T %l' . ; df --output=pcent . | tail -1", mnt);
      assert.match(stdout, /255\n\s*2%/);
    });
  });
}

for (const transport of transports) {
  describe(`mount lifecycle: the ${transport} transport [needs: fuse]`, function () {
    this.timeout(60_000);
    let scratch: string;
    let mnt: string;
    const children: ChildProcess[] = [];

    beforeEach(async () => {
      scratch = await mkdtemp(join(tmpdir(), "weir-fuse-"));
      mnt = join(scratch, "mnt");
    });

    afterEach(async () => {
      for (const child of children.splice(0)) await end(child, "SIGKILL");
      while ((await mountedAt(mnt)) !== undefined) await unmount(mnt, { lazy: true });
      await rm(scratch, { recursive: true, force: true });
    });

    const start = async () => {
      const child = await startMount(mnt, transport);
      children.push(child);
      return child;
    };

    it("A2: mounts again where a process was killed and left `Transport endpoint is not connected`", async () => {
      const first = await start();
      await sh("echo x > mnt/file", scratch);
      await end(first, "SIGKILL");
      await assert.rejects(sh("LC_ALL=C ls mnt", scratch), /not connected/);
      await start();
      await sh("echo y > mnt/file; cat mnt/file", scratch);
    });

    it("unmounts on SIGTERM and exits 0", async () => {
      const child = await start();
      await sh("echo x > mnt/file", scratch);
      assert.equal(await end(child, "SIGTERM"), 0);
      assert.equal(await mountedAt(mnt), undefined);
    });

    it("unmounts on SIGTERM even while in use", async () => {
      const child = await start();
      const user = spawn("sh", ["-c", "echo up; exec sleep 60"], { cwd: mnt });
      children.push(user);
      await once(user.stdout, "data");
      assert.equal(await end(child, "SIGTERM"), 0);
      assert.equal(await mountedAt(mnt), undefined);
    });

    it("keeps serving a bind mount, and exits after the last unmount [needs: root]", async () => {
      const child = await start();
      const exit = once(child, "exit");
      // The native transport checks for an unmount once per second.
      const script = `
        echo kept > mnt/file; mkdir other; mount --bind mnt other; trap 'umount other' EXIT
        umount mnt; sleep 1.2; cat other/file`;
      assert.equal((await sh(script, scratch)).stdout, "kept\n");
      assert.deepEqual(await exit, [0, null]);
    });

    if (transport === "native")
      it("rejects a busy or non-empty mount point in one line with a hint", async () => {
        const refused = (directory: string) =>
          run(process.execPath, [
            "--import=tsx",
            join(import.meta.dirname, "../support/fakes/memory-mount.ts"),
            directory,
          ]).then(
            () => "",
            (error: unknown) => (error as { stderr: string }).stderr,
          );
        await start();
        assert.match(
          await refused(mnt),
          /^Cannot mount at ".*": a file system \(fuse\.weir\) is mounted there; unmount it with .*\n$/,
        );
        const full = join(scratch, "full");
        await mkdir(full);
        await writeFile(join(full, "precious"), "");
        assert.match(
          await refused(full),
          /^Cannot mount at ".*": it is not empty \(it has "precious"\).*\n$/,
        );
        assert.match(
          await refused(join(full, "precious")),
          /^Cannot mount at ".*": it is not a directory; .*\n$/,
        );
      });
  });
}

describe("programs on a mount with the kernel transport [needs: fuse]", function () {
  this.timeout(60_000);
  let scratch: string;
  let mnt: string;
  let server: ChildProcess;

  beforeEach(async () => {
    scratch = await mkdtemp(join(tmpdir(), "weir-fuse-"));
    mnt = join(scratch, "mnt");
    // Disable kernel caching so that other users' writes are visible immediately.
    const settings = { WEIR_FUSE_ALLOW_OTHER: String(isRoot), WEIR_FUSE_KERNEL_CACHE_MS: "0" };
    server = await startMount(mnt, "kernel", { stderr: "ignore", settings });
  });

  afterEach(async () => {
    await end(server, "SIGKILL");
    if ((await mountedAt(mnt)) !== undefined) await unmount(mnt, { lazy: true });
    await rm(scratch, { recursive: true, force: true });
  });

  /** Starts a program that blocks on a request, and returns it with its eventual result. */
  const waiting = async (name: string, [command, ...args]: string[] = ["cat"]) => {
    const child = spawn(command!, [...args, join(mnt, name)], {
      stdio: ["ignore", "ignore", "pipe"],
    });
    const ended = once(child, "exit") as Promise<[number | null, NodeJS.Signals | null]>;
    await eventually("the program to wait in the kernel", async () => {
      const status = await readFile(`/proc/${child.pid!}/wchan`, "utf8");
      return /fuse|request/.test(status) ? true : undefined;
    });
    return { child, ended };
  };

  for (const [how, signal] of [
    ["is killed", "SIGKILL"],
    ["exits", "SIGUSR2"],
    ["throws", "SIGHUP"],
  ] as const) {
    it(`get an error when the process that serves them ${how}`, async () => {
      const programs = [await waiting("stuck-1"), await waiting("stuck-2")];
      await end(server, signal);
      for (const { ended } of programs) assert.deepEqual(await ended, [1, null]);
    });
  }

  it("can use a shared mount that has no temporary directory [needs: root]", async () => {
    await end(server, "SIGKILL");
    await unmount(mnt, { lazy: true });
    const settings = { WEIR_FUSE_ALLOW_OTHER: "true", TMPDIR: "/dev/null", TSX_DISABLE_CACHE: "1" };
    server = await startMount(mnt, "kernel", { stderr: "ignore", settings });
    await run("mkdir", [join(mnt, "new")]);
    assert.equal((await run("findmnt", ["-no", "FSROOT", mnt])).stdout, "/\n");
  });

  it("cannot delete files through a temporary mount, and find none left by a crash [needs: root]", async () => {
    /** Mounts again. Runs `script` right after the bind, with the temporary mount in $staging. */
    async function remount(script: string): Promise<void> {
      await end(server, "SIGKILL");
      await unmount(mnt, { lazy: true });
      const wrapper = `#!/bin/sh
PATH=\${PATH#*:}; mount "$@" || exit; test "$2" = --bind || exit 0
staging=$(dirname "$3"); cd ${scratch}; ${script}`;
      await writeFile(join(scratch, "mount"), wrapper, { mode: 0o755 });
      const PATH = `${scratch}:${process.env["PATH"]}`;
      const settings = { WEIR_FUSE_ALLOW_OTHER: "true", PATH };
      server = await startMount(mnt, "kernel", { stderr: "ignore", settings });
    }

    await assert.rejects(remount('printf %s "$staging" > left; kill -9 $PPID'), /came up/);
    await remount('echo kept > mnt/f; find "$staging" -type f -delete; true');
    assert.equal(await readFile(join(mnt, "f"), "utf8"), "kept\n");
    assert.equal(await mountedAt(await readFile(join(scratch, "left"), "utf8")), undefined);
  });

  it("get an error when the connection is aborted, and no dead mount remains [needs: root]", async () => {
    const { ended } = await waiting("stuck-1");
    const user = spawn("sleep", ["60"], { cwd: mnt });
    try {
      // On a busy mount, umount -f aborts the connection but does not unmount.
      await assert.rejects(run("umount", ["-f", mnt]), /busy/);
      assert.deepEqual(await ended, [1, null]);
      await eventually("the mount to go", async () =>
        (await mountedAt(mnt)) === undefined ? true : undefined,
      );
    } finally {
      user.kill();
    }
  });

  it("can be killed while blocked, but keep waiting on other signals", async () => {
    const [deaf, ended] = [await waiting("stuck-1"), await waiting("stuck-2")];
    ended.child.kill("SIGINT");
    deaf.child.kill("SIGCONT");
    assert.deepEqual(await ended.ended, [null, "SIGINT"]);
    assert.equal(deaf.child.exitCode, null);
    deaf.child.kill("SIGKILL");
    assert.deepEqual(await deaf.ended, [null, "SIGKILL"]);
  });

  it("can handle Ctrl-C while a lookup waits, but get no EINTR for routine signals", async () => {
    const perl = ["perl", "-e", "$SIG{INT} = $SIG{URG} = sub {}; stat shift; exit $!"];
    const [routine, stopped] = [await waiting("stuck-1", perl), await waiting("stuck-2", perl)];
    routine.child.kill("SIGURG");
    stopped.child.kill("SIGINT");
    assert.deepEqual(await stopped.ended, [osConstants.errno.EINTR, null]);
    routine.child.kill("SIGKILL");
    assert.deepEqual(await routine.ended, [null, "SIGKILL"]);
  });

  it("block on each other's file locks until granted or interrupted", async () => {
    const script = String.raw`
      use strict; use Errno; use Fcntl qw(:DEFAULT :flock); $| = 1;
      my ($F_OFD_SETLK, $F_OFD_GETLK) = (37, 36);
      sub bytes { pack("s s x4 q q i x4", @_, 0) }
      sub outcome { $_[0] ? "yes" : (grep { $!{$_} } qw(EAGAIN EINTR EBADF EINVAL))[0] // "$!" }
      sub other(&) { my $do = shift; my $pid = open(my $out, "-|") // die;
        if ($pid == 0) { print $do->(); close STDOUT; kill 9, $$ } local $/; <$out> }
      open(my $f, "+>", "locked") or die; my $type;
      fcntl($f, F_SETLK, bytes(F_WRLCK, 0, 10, 10)) or die "lock: $!";
      print other { open(my $g, "+<", "locked");
        join " ", map { outcome(fcntl($g, F_SETLK, bytes(F_WRLCK, 0, @$_))) } [0, 10], [19, 1], [20, 0] }, "
";
      print other { open(my $g, "+<", "locked"); my $lock = bytes(F_RDLCK, 0, 0, 0);
        fcntl($g, F_GETLK, $lock) or die; my ($type, $whence, $start, $length, $pid) = unpack("s s x4 q q i", $lock);
        join " ", $type == F_WRLCK, $start, $length, $pid == getppid() }, "
";
      print other { open(my $g, "+<", "locked"); local $SIG{ALRM} = sub { print "signal " }; alarm 1;
        outcome(fcntl($g, F_SETLKW, bytes(F_WRLCK, 0, 0, 0))) }, "
";
      # Closed by any descriptor, the locks of a process are gone; those of an open file are not.
      fcntl($f, $F_OFD_SETLK, bytes(F_WRLCK, 0, 100, 1)) or die "ofd: $!";
      open(my $again, "<", "locked"); close $again;
      print other { open(my $g, "+<", "locked");
        join " ", map { outcome(fcntl($g, F_SETLK, bytes(F_WRLCK, 0, @$_))) } [10, 10], [100, 1] }, "
";
      close $f; open($f, "+<", "locked");
      print other { open(my $g, "+<", "locked"); outcome(fcntl($g, F_SETLK, bytes(F_WRLCK, 0, 0, 0))) }, "
";
      flock($f, LOCK_SH) or die; my $shared = sub { open(my $g, "<", "locked"); join " ", map { outcome(flock($g, $_ | LOCK_NB)) } @_ };
      print other { $shared->(LOCK_SH, LOCK_EX) }, "
"; close $f; print other { $shared->(LOCK_EX) }, "
";`;
    const run = async (cwd: string) =>
      (await promisify(execFile)("perl", ["-e", script], { cwd })).stdout;
    const mounted = await run(mnt);
    assert.equal(mounted, await run(scratch));
    assert.match(mounted, /^yes EAGAIN yes\n1 10 10 1\nsignal EINTR\n/);
  });

  it("can be killed while waiting for a lock, leaving it available", async () => {
    const lock = (command: string) => spawn("flock", [join(mnt, "lock"), "sh", "-c", command]);
    const holder = lock("echo; read line");
    await once(holder.stdout, "data");
    const waiting = lock("echo never");
    await eventually("the program to wait in the kernel", async () => {
      const status = await readFile(`/proc/${waiting.pid!}/wchan`, "utf8");
      return /fuse|request/.test(status) ? true : undefined;
    });
    waiting.kill("SIGKILL");
    await once(waiting, "exit");
    holder.stdin.end("\n");
    await once(holder, "exit");
    assert.equal((await sh("flock -n lock echo mine", mnt)).stdout, "mine\n");
  });

  it("own the files they create, can use any name, and can set each timestamp separately [needs: root]", async () => {
    const script = String.raw`
      setpriv --reuid 15001 --regid 15002 --groups 15003 sh -c 'umask 027; echo x > f; mkdir d; ln -s f l'
      stat -c '%n %a %u %g' f d l
      touch -d @5.123456789 f; touch -a -d @7 f; stat -c '%.9X %.9Y' f
      name=$(printf 'no\377text'); echo y > "$name"; ls | od -An -c | tr -d ' \n'; echo; cat "$name"
      chmod 6755 f; setpriv --reuid 15001 --regid 15002 --clear-groups sh -c 'echo more >> f'; stat -c %a f`;
    const { stdout } = await sh(
      `chmod 777 .
${script}`,
      mnt,
    );
    assert.deepEqual(stdout.trim().split("\n"), [
      ...["f 640 15001 15002", "d 750 15001 15002", "l 777 15001 15002"],
      "7.000000000 5.123456789",
      String.raw`d\nf\nl\nno377text\n`,
      ...["y", "755"],
    ]);
  });
});
