/** Tests POSIX semantics across two mounts of one cluster. */
import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { chmod, copyFile, mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { WeirClient } from "../../../src/client/client.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { isRoot } from "../../support/users.ts";
import { posixCases, readOnlyCases } from "./posix-cases.ts";

const run = promisify(execFile);

/** Increments a counter in a file that stays open, so only the lock can trigger revalidation. */
const counter = String.raw`
  use strict; use Fcntl qw(:DEFAULT :flock);
  my ($path, $how, $times) = @ARGV;
  open(my $f, "+<", $path) or die "open: $!";
  sub set { my $type = shift;
    ($how eq "flock" ? flock($f, $type == F_UNLCK ? LOCK_UN : LOCK_EX)
                     : fcntl($f, F_SETLKW, pack("s s x4 q q i x4", $type, 0, 0, 8, 0))) or die "lock: $!" }
  for (1 .. $times) {
    set(F_WRLCK);
    sysseek($f, 0, 0); sysread($f, my $count, 8) == 8 or die "read: $!";
    sysseek($f, 0, 0); syswrite($f, sprintf("%08d", $count + 1)) == 8 or die "write: $!";
    set(F_UNLCK);
  }
  close($f) or die "close: $!";`;

/** Reads the end of a file in several processes, through the page cache, while others append. */
const racing = String.raw`
import os, sys, time
path, *appended = sys.argv[1:]
line, start = b"x" * 30 + b"\n", 8 << 20
with open(path, "wb") as file:
    file.write(b"x" * start)
size = start + len(line) * 60 * len(appended)

def append(path):
    for _ in range(60):
        with open(path, "ab", 0) as file:
            file.write(line)
        time.sleep(0.005)

def follow(is_caching):
    file, at = os.open(path, os.O_RDONLY), start
    while at < size:
        # The kernel takes longer to drop many pages, and drops the last one last.
        if is_caching: os.pread(file, 1 << 20, 0)
        data = os.pread(file, 4096, at)
        assert b"\0" not in data, f"zeros at {at}"
        at += len(data)
        time.sleep(0.001)

def fork(work, argument):
    child = os.fork()
    if child == 0:
        work(argument)
        os._exit(0)
    return child

children = [fork(follow, each == 0) for each in range(3)] + [fork(append, each) for each in appended]
sys.exit(any([os.waitpid(child, 0)[1] for child in children]))`;

/** Keeps a file open on one mount while appending to it on the other. */
const growing = String.raw`
import mmap, os, sys, time
one, two = sys.argv[1:]

def append(path, text):
    with open(path, "ab") as file:
        file.write(text)

def content(path):
    with open(path, "rb") as file:
        return file.read()

def until(is_so):
    end = time.monotonic() + 5
    while not is_so():
        assert time.monotonic() < end, "it never comes"
        time.sleep(0.02)

def follow(wanted):
    seen = bytearray()
    def read():
        seen.extend(os.read(reader, 1000))
        return len(seen) >= len(wanted)
    until(read)
    assert seen == wanted, f"it reads {seen}, not {wanted}"

log = open(one, "ab", buffering=0)
append(two, b"first ")
os.posix_fallocate(log.fileno(), 0, 3)
reader = os.open(one, os.O_RDONLY)
follow(b"first ")
append(two, b"second ")
follow(b"second ")
append(two, b"third ")
log.write(b"fourth ")
# The kernel of this mount has believed that the file ends before "third": programs that read little at a time, or map it, rely on that.
until(lambda: os.pread(reader, 6, 13) == b"third ")
follow(b"third fourth ")
os.fsync(reader)
assert content(two) == b"first second third fourth ", "it is synced by whoever has it open"
with open(one, "a+b") as file, mmap.mmap(file.fileno(), 0) as array:
    array[0:1] = b"F"
os.setxattr(one, "user.x", b"")
os.chmod(one, 0o2755)
log.close()
append(one, b"fifth")
assert content(two) == b"First second third fourth fifth", content(two)
assert os.stat(one).st_mode & 0o7777 == (0o2755 if os.getuid() == 0 else 0o755)
with open(two, "wb") as file:
    file.write(b"begun anew")
until(lambda: os.pread(reader, 100, 0) == b"begun anew")`;

/** Runs the calls and returns one result line for each. */
async function outcomesOf(cases: string, cwd: string): Promise<string[]> {
  const helper = run("perl", [join(import.meta.dirname, "posix.pl")], { cwd });
  // Without root, the calls of all users are made by this one.
  helper.child.stdin!.end(isRoot ? cases : cases.replaceAll(/^@\S+ /gm, ""));
  return (await helper).stdout.trim().split("\n");
}

describe("programs on two mounts of a cluster [needs: fuse]", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let mounts: readonly ControlledProcess[];
  const at = (mount: "one" | "two", name: string) => join(directory, mount, name);

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-posix-"));
    await chmod(directory, 0o755);
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 1,
      startTimeoutMs: 60_000,
      overrides: { master: { sessionTimeoutMs: 3000 }, client: { writeType: "MUST_CACHE" } },
      beside: (of) => {
        const by = { WEIR_FUSE_TRANSPORT: "kernel", WEIR_FUSE_ALLOW_OTHER: String(isRoot) };
        const mount = (name: string) =>
          of.process(name, "fuse", ["--mount", join(directory, name)], by);
        return (mounts = ["one", "two"].map(mount));
      },
    });
  });

  after(async () => {
    await Promise.all((mounts ?? []).map((each) => each.kill()));
    for (const name of ["one", "two"]) {
      const mountPoint = join(directory, name);
      if ((await mountedAt(mountPoint)) !== undefined) await unmount(mountPoint, { lazy: true });
    }
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  it("lose no increment of a shared counter guarded by flock or fcntl", async () => {
    const count = async (how: string) => {
      await writeFile(at("one", how), "00000000");
      const paths = [at("one", how), at("two", how)];
      await Promise.all(paths.map((path) => run("perl", ["-e", counter, path, how, "5"])));
      for (const path of paths) assert.equal(await readFile(path, "utf8"), "00000010");
    };
    await Promise.all([count("flock"), count("fcntl")]);
  });

  it("get a flock without waiting once its holder has closed the file, as HDF5 expects", async () => {
    const script = `
import fcntl, os, signal, sys, threading
one, two, server = sys.argv[1:]
open(one, "w").close()
holder, other = os.open(one, os.O_RDONLY), os.open(two, os.O_RDWR)
def is_granted():
    try: fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError: return False
    fcntl.flock(other, fcntl.LOCK_UN)
    return True
fcntl.flock(holder, fcntl.LOCK_SH)
assert not is_granted()
# The holder's mount learns of the close only after the request has been refused once. A starved
# machine can take longer than a mount waits, so one success is enough.
for _ in range(20):
    os.kill(int(server), signal.SIGSTOP)
    os.close(holder)
    resume = threading.Timer(0.1, os.kill, (int(server), signal.SIGCONT))
    resume.start()
    was_granted = is_granted()
    resume.join()
    if was_granted: sys.exit()
    holder = os.open(one, os.O_RDONLY)
    fcntl.flock(holder, fcntl.LOCK_SH)
sys.exit("the lock was always refused")`;
    const server = String(mounts[0]!.servers[0]!.pid);
    await run("python3", ["-c", script, at("one", "closed"), at("two", "closed"), server]);
  });

  it("see all data that others append to their open files", async () => {
    await run("python3", ["-c", growing, at("one", "growing"), at("two", "growing")]);
  });

  for (const writers of [["one"], ["two"], ["one", "two"]] as const) {
    it(`read no zeros on mount one while a file grows on ${writers.join(" and ")}`, async () => {
      const name = `raced-${writers.join("-")}`;
      const paths = (["one", ...writers] as const).map((mount) => at(mount, name));
      await run("python3", ["-c", racing, ...paths]);
    });
  }

  describe("when one mount is killed", () => {
    let holder: ChildProcess;
    let waiting: Promise<{ stdout: string }>;

    // Its locks are released only when its session expires. Single-mount tests run meanwhile.
    before(async () => {
      await writeFile(at("one", "held"), "");
      holder = spawn("flock", [at("one", "held"), "sh", "-c", "echo; exec sleep 60"]);
      await once(holder.stdout!, "data");
      await assert.rejects(run("flock", ["-n", at("two", "held"), "true"]), { code: 1 });
      waiting = run("flock", [at("two", "held"), "echo", "mine"]);
      await mounts[0]!.kill();
    });

    after(() => holder?.kill("SIGKILL"));

    it("get the errors, modes, owners and times that a local directory gives them", async () => {
      const outcomes = await Promise.all(
        [join(directory, "local"), at("two", "posix")].map(async (place) => {
          await mkdir(place);
          await chmod(place, 0o755);
          await copyFile("/bin/sleep", join(place, "program"));
          await chmod(join(place, "program"), 0o755);
          return outcomesOf(posixCases, place);
        }),
      );
      assert.deepEqual(outcomes[1], outcomes[0]);
    });

    it("get EROFS for any change to a read-only file system", async () => {
      const store = join(directory, "store");
      await mkdir(join(store, "d"), { recursive: true });
      await writeFile(join(store, "f"), "text");
      const { config } = cluster;
      const client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
      await client.mounts.add("/read-only", `file://${store}`, { readOnly: true });
      await client.close();
      const lines = await outcomesOf(readOnlyCases, at("two", "read-only"));
      assert.ok(lines.length > 10);
      assert.deepEqual(
        lines.filter((line) => !line.endsWith(" => EROFS")),
        [],
      );
    });

    it("create and find holes", async () => {
      const script = `
      mib() { head -c "$1M" /dev/zero | tr '\\0' "$2"; }
      size() { du -k "$1" | cut -f 1; }
      (mib 1 a; mib 2 '\\0'; mib 1 b) > wanted
      mib 1 a > f; mib 2 c >> f; mib 1 b >> f; size f
      fallocate -p -o 1M -l 2M f; size f; cmp f wanted
      cp --sparse=auto f copied; size copied; cmp copied wanted
      cp wanted dug; size dug; fallocate -d dug; size dug; cmp dug wanted
      fallocate -z -o 512K -l 1M f; size f; truncate -s 1G f; size f; stat -c %s f
      printf x | dd of=f bs=1 seek=100M conv=notrunc status=none; size f`;
      await mkdir(at("two", "holes"));
      const { stdout } = await run("bash", ["-euc", script], { cwd: at("two", "holes") });
      const kib = ["4096", "2048", "2048", "4096", "2048", "1536", "1536", "1073741824", "1540"];
      assert.deepEqual(stdout.trim().split("\n"), kib);
    });

    const python = async (script: string, name: string) =>
      (await run("python3", ["-c", `import os, sys\n${script}`, at("two", name)])).stdout.trim();

    it("find holes only where a whole block has no data", async () => {
      const script = `
f = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
for offset in 10, 5000, 20000, 30000: os.pwrite(f, b"x", offset)
print(*(os.lseek(f, at, os.SEEK_DATA) for at in (0, 5, 8192, 20480)))
print(*(os.lseek(f, at, os.SEEK_HOLE) for at in (0, 9000, 16384, 28672)))`;
      assert.equal(await python(script, "blocks"), "0 5 16384 28672\n8192 9000 20480 30001");
    });

    it("see the space of fallocate as used, before and after they write to it", async () => {
      const script = `
f = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
os.posix_fallocate(f, 0, 1 << 20)
before = os.fstat(f).st_blocks
os.pwrite(f, bytes(8192), 4096)
os.close(f)
print(before, os.stat(sys.argv[1]).st_blocks)`;
      assert.equal(await python(script, "allocated"), "2048 2048");
    });

    it("get the nearest time for one that is out of range", async () => {
      const script = `
open(sys.argv[1], "w").close()
os.utime(sys.argv[1], (-2 ** 60, 2 ** 60))
print(*os.stat(sys.argv[1])[7:9])`;
      assert.equal(await python(script, "times"), "-999999999999999 999999999999999");
    });

    it("acquire the locks that were held on the killed mount", async () => {
      assert.equal((await waiting).stdout, "mine\n");
    });
  });
});
