/** Tests the ACLs and the disks of local mounts on a real cluster. */
import assert from "node:assert/strict";
import { execFile, execFileSync } from "node:child_process";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { mountTable } from "../../../src/lib/os/mount-table.ts";
import { defaultAclName, encodeAcl } from "../../../src/rpc/inode-rules/acl.ts";
import { eventually } from "../../support/eventually.ts";
import { aclOf, hostAcl, setHostAcl } from "../../support/host-acls.ts";
import { LocalCluster, programOf } from "../../support/local-cluster.ts";
import { configOfUser } from "../../support/users.ts";

describe("A mounted host directory [needs: root]", function () {
  this.timeout(240_000);
  let top: string;
  let cluster: LocalCluster;
  let client: WeirClient;
  const at = (path: string) => join(top, "host", path);
  const uriOf = (path: string) => `file://${at(path)}`;
  const make = (path: string) => fs.mkdirSync(at(path), { recursive: true });
  const namesAt = (path: string) => fs.readdirSync(at(path)).filter((name) => name[0] !== ".");
  const write = (path: string) => client.writeFile(path, Buffer.from("new"));
  const until = <T>(what: string, probe: () => Promise<T>) => eventually(what, probe, 90_000);
  const writtenBack = (path: string) =>
    until("write-back", async () => (await client.mounts.get(path)).pendingOps === 0);
  const synced = (path: string) => until("a sync", () => client.sync(path).catch(() => false));
  const isUnavailable = (path: string) =>
    assert.rejects(client.sync(path), /its disk is not mounted/);
  const reported = (path: string, kind: string) =>
    until(kind, async () => {
      const { id } = await client.mounts.get(path);
      const problems = await client.problems();
      return problems.find((each) => each.mountId === id && each.kind === kind)?.message;
    });
  const attach = (path: string) => execFileSync("mount", ["--bind", at(`disks/${path}`), at(path)]);
  const detach = (path: string) => execFileSync("umount", ["-l", at(path)]);

  /** Mounts a directory with a file "old". It has the same device number as the bare one. */
  function addDisk(path: string): void {
    for (const each of [path, `disks/${path}`]) make(each);
    attach(path);
    fs.chmodSync(at(path), 0o750);
    fs.writeFileSync(at(`${path}/old`), "old");
  }

  before(async () => {
    top = fs.mkdtempSync(join(tmpdir(), "weir-host-"));
    // Worker 1 sees none of the disks that are mounted while it runs.
    const isolated = { address: "127.0.0.1", command: ["unshare", "--mount"] };
    cluster = await LocalCluster.start({
      directory: top,
      masters: 1,
      hostOf: (name) => (name === "worker-1" ? isolated : undefined),
      startTimeoutMs: 60_000,
    });
    client = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
  });
  after(async () => {
    try {
      await client?.close();
      await cluster?.close();
    } finally {
      for (const { mountPoint } of mountTable().reverse()) {
        if (mountPoint.startsWith(`${top}/`)) execFileSync("umount", ["-l", mountPoint]);
      }
      fs.rmSync(top, { recursive: true });
    }
  });

  describe("with ACLs", () => {
    const denying = aclOf("u::rwx,u:21002:-,g::rx,m::rx,o::rx");

    it("enforces those of the host, and follows their changes", async () => {
      make("read/d");
      for (const path of ["f", "d/f"]) fs.writeFileSync(at(`read/${path}`), "x");
      setHostAcl(at("read/f"), denying);
      await client.mounts.add("/read", uriOf("read"));
      const config = await configOfUser(cluster, { uid: 21_002 });
      const readable = async () => {
        const eve = await WeirClient.connect({ config, logger, name: "eve" });
        const read = (path: string) =>
          text(eve.readFile(`/read/${path}`)).catch(
            (error: unknown) => (error as { code: string }).code,
          );
        return Promise.all(["f", "d/f"].map(read)).finally(() => eve.close());
      };
      assert.deepEqual(await readable(), ["PermissionDenied", "x"]);
      setHostAcl(at("read/f"), []);
      setHostAcl(at("read/d"), denying);
      await client.sync("/read");
      assert.deepEqual(await readable(), ["x", "PermissionDenied"]);
    });

    it("writes back those that are set, inherited and removed", async () => {
      make("write");
      await client.mounts.add("/write", uriOf("write"));
      await client.mkdir("/write/d");
      await client.setAcls("/write/d", { access: denying, defaults: denying });
      await client.mkdir("/write/d/e");
      const files = ["a", "b", "c"].map((name) => `/write/d/${name}`);
      await Promise.all(files.map(write));
      await writtenBack("/write");
      await write(files[0]!);
      await writtenBack("/write");
      for (const path of ["/write/d", "/write/d/e", ...files]) {
        assert.deepEqual(hostAcl(at(path)), encodeAcl((await client.getAcls(path)).access), path);
      }
      assert.deepEqual(hostAcl(at("write/d/e"), defaultAclName), encodeAcl(denying));
      await client.setAcls("/write/d/a", { access: [] });
      await client.setAcls("/write/d", { defaults: [] });
      await writtenBack("/write");
      assert.equal(hostAcl(at("write/d/a")), undefined);
      assert.equal(hostAcl(at("write/d"), defaultAclName), undefined);
      assert.deepEqual(hostAcl(at("write/d")), encodeAcl(denying));
    });
  });

  describe("on a disk", () => {
    it("is used only through the workers that have the disk", async () => {
      addDisk("some");
      const names = ["0", "1", "2", "3", "4", "5"];
      for (const name of names) fs.writeFileSync(at(`some/${name}`), name);
      await client.mounts.add("/some", uriOf("some"));
      for (const name of names) {
        await client.sync("/some");
        assert.equal(await text(client.readFile(`/some/${name}`)), name);
        await write(`/some/new-${name}`);
      }
      await writtenBack("/some");
      assert.equal(namesAt("some").length, 13);
      detach("some");
      assert.deepEqual(fs.readdirSync(at("some")), []);
    });

    it("is unavailable without the disk as a read-only mount and as a layer", async () => {
      for (const path of ["fixed", "lower"]) addDisk(path);
      make("upper");
      await client.mounts.add("/fixed", uriOf("fixed"), { readOnly: true });
      const layers = ["upper", "lower"].map((name) => ({ name, uri: uriOf(name) }));
      await client.mounts.addUnion("/union", { layers, writeLayer: "upper" });
      await client.stat("/union/old");
      for (const path of ["fixed", "lower"]) detach(path);
      await Promise.all(["/fixed", "/union"].map(isUnavailable));
      assert(await client.exists("/union/old"));
    });

    it("loses only the subtree of a disk that was mounted below its root", async () => {
      addDisk("outer/inner");
      await client.mounts.add("/outer", uriOf("outer"));
      await client.stat("/outer/inner/old");
      detach("outer/inner");
      await write("/outer/inner/new");
      await isUnavailable("/outer/inner");
      await client.sync("/outer");
      await client.writeFile("/outer/f", Buffer.of(1), { writeType: "CACHE_THROUGH" });
      assert.match(await reported("/outer", "unreachableUfs"), /outer\/inner"/);
      assert.equal((await client.stat("/outer/inner")).mode, 0o750);
      assert.deepEqual(fs.readdirSync(at("outer/inner")), []);
      attach("outer/inner");
      await writtenBack("/outer");
      assert.deepEqual(namesAt("outer/inner"), ["new", "old"]);
    });

    it("uses a replaced disk once an operator has accepted it", async () => {
      addDisk("swap");
      await client.mounts.add("/swap", uriOf("swap"));
      await client.stat("/swap/old");
      detach("swap");
      execFileSync("mount", ["-t", "tmpfs", "none", at("swap")]);
      await write("/swap/new");
      assert.match(await reported("/swap", "unreachableUfs"), /--accept-disks/);
      assert.deepEqual(namesAt("swap"), []);
      const args = [
        "fs",
        "update-mount",
        "/swap",
        "--accept-disks",
        "--config",
        cluster.configPath,
      ];
      await promisify(execFile)(process.execPath, [...programOf("cli"), ...args]);
      await writtenBack("/swap");
      assert.deepEqual(namesAt("swap"), ["new"]);
    });

    it("keeps its changes through a restart without the disk, until the disk returns", async () => {
      addDisk("away");
      fs.writeFileSync(at("away/removed"), "");
      await client.mounts.add("/away", uriOf("away"));
      await client.stat("/away/old");
      detach("away");
      await write("/away/new");
      await client.remove("/away/removed");
      const processes = [...cluster.masters, ...cluster.workers];
      await Promise.all(processes.map((each) => each.kill()));
      for (const each of processes) each.start();
      await Promise.all(processes.map((each) => each.ready(60_000)));
      await isUnavailable("/away");
      assert(await client.exists("/away/old"));
      assert.deepEqual(fs.readdirSync(at("away")), []);
      attach("away");
      await writtenBack("/away");
      await synced("/away");
      assert.deepEqual(namesAt("away"), ["new", "old"]);
      assert.equal(await text(client.readFile("/away/old")), "old");
    });
  });
});
