/** Attacks the directories of provisioned Kubernetes volumes, as a tenant who stole its token. */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { existsSync } from "node:fs";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import {
  createDirectory,
  deleteDirectory,
  ensureQuota,
  ensureUser,
  prepareParent,
  unusedUid,
} from "../../../src/kubernetes/operator/provisioner/directory.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";

describe("a provisioned volume", function () {
  this.timeout(240_000);
  const denied = { code: /NotPermitted|PermissionDenied/ };
  const clients: WeirClient[] = [];
  let directory: string;
  let cluster: LocalCluster;
  let admin: WeirClient;

  async function connect(token?: string): Promise<WeirClient> {
    const config = { ...cluster.config, security: { ...cluster.config.security, token } };
    clients.push(await WeirClient.connect({ config, logger: silentLogger, name: "test" }));
    return clients.at(-1)!;
  }

  /** Creates a volume of 1,000 bytes, whose file has 600. */
  async function provision(parent = "/volumes") {
    const name = `pvc-${randomUUID()}`;
    const volume = { parent, name, uid: await unusedUid(admin), bytesPerInode: 4096 };
    for (let repeat = 0; repeat < 2; repeat++) {
      await ensureUser(admin, volume);
      await createDirectory(admin, volume);
      await ensureQuota(admin, volume, 1000);
    }
    const tenant = await connect((await admin.users.createToken(name)).token);
    const path = `${parent}/${name}`;
    const file = `${path}/data/file`;
    await tenant.writeFile(file, Buffer.alloc(600));
    return { ...volume, tenant, path, file };
  }

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-volumes-"));
    cluster = await LocalCluster.start({ directory, masters: 1, startTimeoutMs: 180_000 });
    admin = await connect();
  });
  after(async () => {
    await Promise.allSettled(clients.map((each) => each.close()));
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  it("has a quota that its user can neither change nor leave", async () => {
    const volume = await provision();
    const { tenant, path, file } = volume;
    const write = (to: string) => tenant.writeFile(to, Buffer.alloc(600));
    await assert.rejects(write(`${file}2`), { code: "QuotaExceeded" });
    await assert.rejects(tenant.policies.set(path, { quota: { bytes: 1e9, inodes: 1e9 } }), denied);
    await assert.rejects(tenant.policies.clear(path), denied);
    await assert.rejects(tenant.rename(`${path}/data`, "/volumes/free"), denied);
    await assert.rejects(write("/volumes/free"), denied);
    await ensureQuota(admin, volume, 2 ** 30);
    await write(`${file}2`);
    assert.equal((await admin.policies.get(path)).own.quota?.inodes, 2 ** 18);
  });

  it("is closed to other tenants, whatever its pods do", async () => {
    const [ann, bob] = [await provision(), await provision()];
    await ann.tenant.setAttributes(`${ann.path}/data`, { mode: 0o777 });
    await assert.rejects(bob.tenant.open(ann.file), denied);
    await assert.rejects(bob.tenant.rename(ann.path, `${bob.path}/data/loot`), denied);
    await assert.rejects(bob.tenant.list("/volumes").next(), denied);
  });

  it("does not inherit the group of a setgid directory", async () => {
    await admin.mkdir("/setgid");
    await admin.setAttributes("/setgid", { gid: 77, mode: 0o2755 });
    const { path, file, uid } = await provision("/setgid");
    assert.equal((await admin.stat(`${path}/data`)).mode, 0o755);
    assert.equal((await admin.stat(file)).gid, uid);
  });

  it("is refused a directory in which users could replace it", async () => {
    await admin.mkdir("/open", { mode: 0o777 });
    await admin.mkdir("/owned");
    await admin.setAttributes("/owned", { uid: 4321 });
    await admin.symlink("/", "/link");
    for (const path of ["/open", "/owned", "/link"]) {
      await assert.rejects(prepareParent(admin, `${path}/volumes`), denied, path);
    }
  });

  it("is deleted without the targets of its links", async () => {
    const [ann, bob] = [await provision(), await provision()];
    await ann.tenant.symlink(`../../${bob.name}`, `${ann.path}/data/link`);
    await ensureQuota(admin, ann, 10_000);
    await admin.link(bob.file, `${ann.path}/data/hard`);
    const isStored = (path: string) => existsSync(join(directory, "root", path));
    await eventually("write-back", () => isStored(ann.file) && isStored(bob.file), 120_000);
    await deleteDirectory(admin, ann);
    await deleteDirectory(admin, ann);
    await eventually("the deletion", () => !isStored(ann.path), 120_000);
    assert.ok(isStored(bob.file));
    assert.equal((await bob.tenant.stat(bob.file)).size, 600);
    await assert.rejects(ann.tenant.users.whoami(), { code: "Unauthenticated" });
  });

  it("is not deleted while other storage is mounted in it", async () => {
    const volume = await provision();
    const other = join(directory, "other");
    await mkdir(other);
    await writeFile(join(other, "precious"), "");
    await admin.mounts.add(`${volume.path}/data/other`, `file://${other}`);
    await assert.rejects(deleteDirectory(admin, volume), { code: "Busy" });
    assert.ok(existsSync(join(other, "precious")) && (await admin.exists(volume.file)));
  });

  it("neither adopts nor deletes another directory in its place", async () => {
    const [ann, bob] = [await provision(), await provision()];
    await admin.rename(ann.path, "/moved");
    await admin.rename(bob.path, ann.path);
    await admin.symlink(ann.path, bob.path);
    for (const volume of [ann, bob]) {
      await assert.rejects(createDirectory(admin, volume), denied);
      await assert.rejects(deleteDirectory(admin, volume), denied);
    }
    assert.ok(await admin.exists(ann.file));
  });

  it("goes to the trash under such a policy, even if its own trash is full", async () => {
    await admin.mkdir("/safe");
    await admin.policies.set("/safe", { trashSeconds: 3600 });
    const volume = await provision("/safe");
    for (let repeat = 0; repeat < 2; repeat++) {
      await volume.tenant.remove(volume.file);
      await volume.tenant.writeFile(volume.file, Buffer.alloc(700));
    }
    await deleteDirectory(admin, volume);
    await admin.trash.restore(volume.path);
    assert.equal((await admin.stat(volume.file)).size, 700);
  });
});
