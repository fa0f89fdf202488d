/** Tests the mount behind a Kubernetes volume: one token for all uids, and a worker in a container. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { rootCertificates } from "node:tls";
import { promisify } from "node:util";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { workerApi } from "../../../src/rpc/protocol/worker-api.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { loadCredentials } from "../../../src/security/tls/credentials.ts";
import { eventually } from "../../support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { diskTools } from "../../support/disk-tools.ts";
import { configOfUser } from "../../support/users.ts";

const uid = 15_001;
const sharedGid = 15_002;
const content = randomBytes(3 * 1024 ** 2);

describe("a volume's mount [needs: fuse] [needs: root]", function () {
  this.timeout(120_000);
  let home: string;
  let cluster: LocalCluster;
  let admin: WeirClient;
  let mount: ControlledProcess;

  async function shell(as: number, script: string): Promise<string> {
    const args = ["-ec", `cd "$0"; ${script}`, join(home, "volume")];
    return (await promisify(execFile)("sh", args, { uid: as, gid: as, cwd: "/" })).stdout;
  }

  async function localReadBytes(): Promise<number> {
    return Number(/"localReadBytes":(\d+)/.exec(await shell(2001, "cat .weir/stats"))![1]);
  }

  async function assertShortCircuit(): Promise<void> {
    const name = randomBytes(8).toString("hex");
    await admin.writeFile(`/volume/${name}`, content, { mode: 0o644 });
    const before = await localReadBytes();
    assert.ok(content.equals(await fs.readFile(join(home, "volume", name))));
    assert.ok((await localReadBytes()) - before >= content.length);
  }

  before(async () => {
    home = await fs.mkdtemp(join(tmpdir(), "weir-volume-"));
    await fs.chmod(home, 0o755);
    // The tier's path leads to its files only inside the worker's mount namespace.
    const [disk, inside] = [join(home, "disk"), join(home, "inside")];
    for (const each of [disk, inside]) await fs.mkdir(each);
    const command = [
      "unshare",
      "--mount",
      "sh",
      "-c",
      `mount --bind ${disk} ${inside} && exec "$@"`,
      "sh",
    ];
    const tiers = [{ medium: "SSD", directories: [join(inside, "tier")] }];
    cluster = await LocalCluster.start({
      directory: home,
      masters: 1,
      workers: 1,
      overrides: { worker: { containerReads: true }, client: { containerReads: true } },
      hostOf: (name) => (name.startsWith("worker") ? { address: "127.0.0.1", command } : undefined),
      environmentOf: () => ({ WEIR_WORKER_TIERS: JSON.stringify(tiers) }),
    });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
    await admin.mkdir("/volume", { mode: 0o700 });
    await admin.setAttributes("/volume", { uid, gid: uid });
    await admin.mkdir("/volume/closed", { mode: 0o700 });
    await admin.writeFile("/volume/closed/file", content, { mode: 0o644 });
    await admin.writeFile("/volume/private", Buffer.from("secret"), { mode: 0o600 });
    await admin.setAttributes("/volume/private", { uid: 2001 });
    await admin.writeFile("/volume/public", content, { mode: 0o644 });
    const { security } = await configOfUser(cluster, { uid, groups: [sharedGid] });
    await fs.writeFile(join(home, "token"), security.token!);
    const options = `all_squash,subdir=/volume,token_file=${join(home, "token")}`;
    mount = cluster.process("fuse", "fuse", ["--mount", join(home, "volume"), "-o", options]);
    mount.start();
    await mount.ready(60_000);
  });
  after(async () => {
    await mount?.stop();
    await admin?.close();
    await cluster?.close();
    await fs.rm(home, { recursive: true, force: true });
  });

  it("lets the kernel resolve directories until their owner closes one", async () => {
    const lookups = async () =>
      Number(/"lookup","count":(\d+)/.exec(await shell(2001, "cat .weir/stats"))![1]);
    const walks = "for i in $(seq 200); do test -d path/a/b; done";
    await shell(2001, "mkdir -p path/a/b");
    await eventually("cached names", async () => {
      const before = await lookups();
      await shell(2001, walks);
      return (await lookups()) - before <= 50;
    });
    await shell(2001, `${walks}; chmod 600 path; test ! -d path/a/b`);
  });

  it("lets any uid act as the token's user", async () => {
    await shell(2001, "umask 077; mkdir own; echo one >own/a; test -w own/a");
    await shell(
      2002,
      "echo two >>own/a; chmod 400 own/a; touch -d 2020-01-01 own/a; mv own/a own/b",
    );
    assert.equal(await shell(0, "ls own; cat own/b"), "b\none\ntwo\n");
    const status = await admin.stat("/volume/own/b");
    assert.deepEqual([status.uid, status.mode], [uid, 0o400]);
  });

  for (const as of [4321, 0]) {
    it(`runs cp -a, install, sed -i and tar x as uid ${as}`, async () => {
      assert.equal(await shell(as, `mkdir tools${as}; cd tools${as}; ${diskTools}`), "");
      for (const name of ["copy", "copy/file", "tool", "unpacked/sealed/file"]) {
        const status = await admin.stat(`/volume/tools${as}/${name}`);
        assert.deepEqual([status.uid, status.gid], [uid, uid], name);
      }
    });
  }

  it("passes git's ownership check for each uid in turn, also at the volume's root", async () => {
    const git = 'env -i PATH="$PATH" GIT_CONFIG_NOSYSTEM=1 git -c user.name=A -c user.email=a@b';
    await shell(2001, `${git} init -q --template=`);
    for (const as of [0, 2002]) {
      await shell(as, `echo ${as} >tracked; ${git} add tracked; ${git} commit -qm ${as}`);
    }
    await shell(0, `${git} clone -q --template= . clone`);
    assert.equal(await shell(2003, `${git} -C clone log --format=%s`), "2002\n0\n");
    await admin.setAttributes("/volume/clone", { uid: uid + 5 });
    await eventually("git to distrust another Weir user's repository", async () =>
      (await shell(2003, `${git} -C clone log 2>&1 || true`)).includes("dubious ownership"),
    );
  });

  it("copies modes while another uid examines the same files", async () => {
    await shell(2001, "mkdir -p watched/from; echo one >watched/from/f");
    const watch = `perl -e 'stat "watched/to/f", stat "watched/to" until -e "watched/done"'`;
    const copy = `cd watched; trap 'touch done' EXIT
      for i in $(seq 10); do cp -aT from to; install from/f to/f; done`;
    await Promise.all([shell(2002, watch), shell(2001, copy)]);
  });

  it("stores no local owner, and only groups of the token's user", async () => {
    for (const [as, ids, gid] of [
      [0, "0:0", uid],
      [0, "999:999", uid],
      [2001, "2001:0", uid],
      [sharedGid, `:${sharedGid}`, uid],
      [2001, `:${sharedGid}`, sharedGid],
      [2001, ":2001", uid],
    ] as const) {
      await shell(as, `touch given; chown ${ids} given`);
      const status = await admin.stat("/volume/given");
      assert.deepEqual([status.uid, status.gid], [uid, gid], `uid ${as}: chown ${ids}`);
    }
  });

  it("makes no setuid or setgid file, and no device node", async () => {
    await shell(
      0,
      `umask 022; install -o 0 -m 6755 /dev/null installed
      perl -MFcntl -e 'sysopen F, "created", O_CREAT | O_WRONLY, 06755 or die'`,
    );
    for (const name of ["installed", "created"]) {
      assert.equal((await admin.stat(`/volume/${name}`)).mode, 0o755, name);
    }
    await assert.rejects(shell(0, "mknod device c 1 3"), /not permitted/);
  });

  it("grants no privileges through a bind mount that has lost nosuid and nodev", async () => {
    await admin.mkdir("/volume/planted", { mode: 0o755 });
    const inodeOf = async (path: string) => (await admin.stat(`/volume/planted${path}`)).inode;
    await admin.writeFile("/volume/planted/id", await fs.readFile("/usr/bin/id"));
    await admin.setAttributes("/volume/planted/id", { uid: 0, gid: 0, mode: 0o6755 });
    await admin.writeFile("/volume/planted/cat", await fs.readFile("/bin/cat"), { mode: 0o755 });
    // cap_setuid=ep, as a struct vfs_cap_data.
    const value = Buffer.from("0100000280".padEnd(40, "0"), "hex");
    const name = "security.capability";
    await admin.inodes.update(await inodeOf("/cat"), { kind: "setXattr", name, value, how: "set" });
    const zero = { kind: "charDevice", rdev: 2 ** 32 + 5, uid: 0, gid: 0, mode: 0o666 } as const;
    await admin.inodes.makeNode(await inodeOf(""), "zero", zero);
    // A container runtime remounts a read-only volume in this way.
    const script = `unshare --mount sh -ec '
      mount --bind planted ../inside; mount -o remount,bind,ro,suid,dev ../inside; cd ../inside
      pod="setpriv --reuid 2001 --regid 2001 --clear-groups"
      $pod ./id -u; $pod ./id -g; $pod ./cat /proc/self/status | grep CapEff
      $pod head -c 1 zero | wc -c'`;
    assert.equal(await shell(0, script), "2001\n2001\nCapEff:\t0000000000000000\n0\n");
    await shell(0, "cp --preserve=xattr planted/cat copied");
  });

  it("lets only root write to the user's read-only files and directories", async () => {
    await shell(2001, "mkdir sealed; echo one >sealed/f; chmod -R a-w sealed");
    for (const each of [
      "test -w sealed/f",
      "echo two >sealed/f",
      "mkdir sealed/d",
      "rm -f sealed/f",
    ]) {
      await assert.rejects(shell(2001, each), each);
      await shell(0, each);
    }
  });

  it("denies root and a file's local owner what the token may not do", async () => {
    const forbidden = [
      ...["cat private", "test -r private", "chmod 644 private", "ls closed", "cd closed"],
      ...["cat closed/file", "echo >>public", "test -w public", "truncate -s 0 public"],
      ...["touch public", "chown 2001 public", "chgrp 2001 private", "touch closed/new"],
    ];
    for (const as of [0, 2001]) {
      await shell(as, "ls -l; cat public >/dev/null");
      for (const each of forbidden) {
        await assert.rejects(shell(as, `{ ${each}; } >/dev/null`), `uid ${as}: ${each}`);
      }
    }
  });

  it("clears setuid and setgid when it changes another user's file", async () => {
    for (const [i, change] of ["echo >>", "echo >", "truncate -s 1"].entries()) {
      await admin.writeFile(`/volume/setid${i}`, Buffer.from("program"));
      await admin.setAttributes(`/volume/setid${i}`, { mode: 0o6777 });
      await shell(2001, `${change} setid${i}; sync setid${i}`);
      assert.equal((await admin.stat(`/volume/setid${i}`)).mode, 0o777, change);
    }
  });

  it("applies a chmod to names and data that the kernel has cached", async () => {
    await shell(2001, "mkdir cached; echo one >cached/f");
    for (const path of ["cached/f", "cached"]) {
      const script = `cat cached/f cached/f >/dev/null; chmod 0 ${path}
        cat cached/f || echo denied; chmod 700 ${path}`;
      assert.equal(await shell(2001, script), "denied\n", path);
    }
  });

  it("sets and inherits setgid as the token's user", async () => {
    await admin.mkdir("/volume/team");
    await admin.setAttributes("/volume/team", { gid: 77, mode: 0o2777 });
    const script = `umask 022; mkdir mine team/d; touch team/f; chmod 2755 mine team/f
      stat -c '%g %a' mine team/d team/f`;
    assert.equal(await shell(2001, script), "2001 2755\n77 2755\n77 755\n");
    assert.equal((await admin.stat("/volume/mine")).gid, uid);
  });

  it("reads the tier of a worker in another mount namespace, also after its replacement", async () => {
    assert.deepEqual(await fs.readdir(join(home, "inside")), []);
    await assertShortCircuit();
    const [worker] = cluster.workers;
    await worker!.stop();
    worker!.start();
    await worker!.ready(60_000);
    await eventually("a short-circuit read", () => assertShortCircuit().then(() => true), 60_000);
  });

  it("reads through NATS if it trusts a CA that the worker does not", async () => {
    const user = await configOfUser(cluster, { uid });
    const caFile = join(home, "more.crt");
    await fs.writeFile(
      caFile,
      `${cluster.credentials()!.tls().options.ca}\n${rootCertificates[0]}\n`,
    );
    const config = { ...user, security: { ...user.security, caFile } };
    const client = await WeirClient.connect({ config, logger, name: "tenant" });
    const read = await buffer(client.readFile("/volume/public")).finally(() => client.close());
    assert.ok(content.equals(read));
    assert.equal(client.inodes.readBytes.local, 0);
  });

  it("gets no short-circuit writes from the worker", async () => {
    const credentials = loadCredentials(await configOfUser(cluster, { uid }), "mount");
    const { port } = await cluster.workers[0]!.ready();
    const worker = RpcClient.at(`127.0.0.1:${String(port)}`, {
      logger,
      credentials,
      serverRole: "worker",
    });
    const call = worker.call(
      workerApi.endBlockFile,
      { writer: 1, keep: false },
      { deadlineMs: 20_000 },
    );
    await assert.rejects(
      call.finally(() => worker.close()),
      { code: "NotPermitted" },
    );
  });
});
