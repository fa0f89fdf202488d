/** Tests a volume as a pod with `hostUsers: false` gets it: id-mapped, in a user namespace. */
import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import koffi from "koffi";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { configOfUser } from "../../support/users.ts";

const run = promisify(execFile);
/** Outside the mapping of a pod, like the ids that single sign-on assigns. */
const uid = 2 ** 30 + 1;
const [major = 0, minor = 0] = (await fs.readFile("/proc/sys/kernel/osrelease", "utf8"))
  .split(".")
  .map(Number);
const hasIdmap = major > 6 || (major === 6 && minor >= 12);

/** Binds `source` at `target` with the mapping of a user namespace, as runc does. Returns errno. */
async function bindMapped(source: string, target: string, pid: number): Promise<number> {
  const libc = koffi.load(null);
  const [cwd, emptyPath, clone, idmap, fromDescriptor] = [-100, 0x1000, 1, 0x100000n, 4];
  await using namespace = await fs.open(`/proc/${pid}/ns/user`);
  const tree = libc.func("int open_tree(int, str, uint)")(cwd, source, clone) as number;
  const attributes = BigUint64Array.of(idmap, 0n, 0n, BigInt(namespace.fd));
  const setAttributes = libc.func("int mount_setattr(int, str, uint, void *, size_t)");
  const move = libc.func("int move_mount(int, str, int, str, uint)");
  const hasFailed =
    setAttributes(tree, "", emptyPath, attributes, attributes.byteLength) !== 0 ||
    move(tree, "", cwd, target, fromDescriptor) !== 0;
  const errno = hasFailed ? koffi.errno() : 0;
  libc.func("int close(int)")(tree);
  return errno;
}

describe("a volume in a user namespace [needs: fuse] [needs: root]", function () {
  this.timeout(120_000);
  let home: string;
  let cluster: LocalCluster;
  let admin: WeirClient;
  let pod: ChildProcess;
  let mount: ControlledProcess | undefined;

  function start(options: string): ControlledProcess {
    const all = `${options},subdir=/volume,token_file=${join(home, "token")}`;
    mount = cluster.process("fuse", "fuse", ["--mount", join(home, "volume"), "-o", all]);
    mount.start();
    return mount;
  }

  async function assertRefused(options: string, reason: RegExp): Promise<void> {
    const refused = start(options);
    await eventually("the mount to exit", () => !refused.running, 60_000);
    assert.match(await refused.log(), reason);
  }

  async function mountWith(options: string): Promise<number> {
    await start(options).ready(60_000);
    return bindMapped(join(home, "volume"), join(home, "pod"), pod.pid!);
  }

  async function inPod(id: number, script: string): Promise<string> {
    const enter = ["--user", `--target=${pod.pid}`, `--setuid=${id}`, `--setgid=${id}`];
    const shell = ["sh", "-ec", `cd "$0"; ${script}`, join(home, "pod")];
    return (await run("nsenter", [...enter, ...shell], { cwd: "/" })).stdout;
  }

  before(async () => {
    home = await fs.mkdtemp(join(tmpdir(), "weir-idmap-"));
    await fs.chmod(home, 0o755);
    await fs.mkdir(join(home, "pod"));
    cluster = await LocalCluster.start({ directory: home, masters: 1, workers: 1 });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
    await admin.mkdir("/volume", { mode: 0o700 });
    await admin.setAttributes("/volume", { uid, gid: uid });
    await admin.writeFile("/volume/private", Buffer.from("secret"), { mode: 0o600 });
    await admin.writeFile("/volume/public", Buffer.from("open\n"), { mode: 0o644 });
    const { security } = await configOfUser(cluster, { uid });
    await fs.writeFile(join(home, "token"), security.token!);
    pod = spawn("unshare", ["--user", "sh", "-c", "echo; exec cat"]);
    await once(pod.stdout!, "data");
    for (const map of ["uid_map", "gid_map"])
      await fs.writeFile(`/proc/${pod.pid}/${map}`, "0 200000 65536");
  });
  afterEach(async () => {
    await run("umount", ["-c", join(home, "pod")]).catch(() => undefined);
    await mount?.stop();
  });
  after(async () => {
    pod?.kill();
    await admin?.close();
    await cluster?.close();
    await fs.rm(home, { recursive: true, force: true });
  });

  it("cannot be id-mapped unless it opts in", async () => {
    assert.equal(await mountWith("all_squash"), koffi.os.errno["EINVAL"]);
  });

  it("cannot opt in while it tells its callers apart", () =>
    assertRefused("idmap", /Cannot mount with idmap: .*all_squash/));

  if (!hasIdmap) {
    it("names the kernel that it needs", () =>
      assertRefused("all_squash,idmap", /needs Linux 6\.12/));
    return;
  }

  for (const [id, owner] of [
    [0, ""],
    [1000, ",uid=1000,gid=1000"],
  ] as const) {
    it(`gives the pod's uid ${id} the rights of the token's user, and no more`, async () => {
      assert.equal(await mountWith(`all_squash,idmap${owner}`), 0);
      const work = `mkdir d${id}; cd d${id}; echo one >a; cp -a a b; sed -i s/one/two/ b; chmod 4750 b
        ln -s b l; ln b h; mv a c; touch -d 2020-01-01 c; tar c c | tar x; cat l c ../public; stat -c '%u:%g %a' b`;
      assert.equal(await inPod(id, work), `two\none\nopen\n${id}:${id} 750\n`);
      const stored = await admin.stat(`/volume/d${id}/b`);
      assert.deepEqual([stored.uid, stored.mode & 0o7777], [uid, 0o750]);
      for (const denied of ["cat private", "echo >>public", "chmod 666 private"])
        await assert.rejects(inPod(id, denied), /Permission denied|not permitted/);
      await assert.rejects(inPod(2000, "ls"), /can't cd/);
    });
  }
});
