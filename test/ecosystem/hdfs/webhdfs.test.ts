import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import type { InodeId } from "../../../src/lib/ids.ts";
import {
  keptPath,
  stagingDirectory,
  stagingPath,
  unlinkedDirectory,
} from "../../../src/lib/reserved-names.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { BaseChecks } from "../../../src/worker/writeback/base-checks.ts";
import { describeMountContract, withCluster } from "../../contract/mounted-ufs.ts";
import { replacedName } from "../../../src/ufs/paths.ts";
import { describeSweepContract } from "../../contract/sweep.ts";
import { chunksOf, describeUfsContract, put, readWhole } from "../../contract/ufs.ts";
import type { AnnouncingServer } from "../../support/servers/announcing-server.ts";
import { startHdfs } from "./mini-hdfs.ts";

describe("An HDFS directory as UFS [needs: maven]", function () {
  this.timeout(600_000);
  let hdfs: AnnouncingServer;
  let root: string;
  let ufs: UnderFileSystem;
  const opened: { close(): unknown }[] = [];

  before(async () => {
    hdfs = await startHdfs(1);
  });
  after(() => hdfs?.close());
  beforeEach(async () => {
    root = randomUUID();
    await call("PUT", "", "MKDIRS&permission=777");
    ufs = await open();
  });
  afterEach(async () => {
    for (const each of opened.splice(0)) await each.close();
  });

  /** Sends a request as the superuser, bypassing Weir. Returns the body. */
  async function call(method: string, path: string, query: string): Promise<string> {
    const url = `http://${hdfs.address}/webhdfs/v1/${root}/${path}?user.name=hdfs&op=${query}`;
    const response = await fetch(url, { method });
    const body = await response.text();
    assert.ok(response.ok, `${response.status} ${body}`);
    return body;
  }

  async function open({ user = "weir", address = hdfs.address, readOnly = false } = {}) {
    const one = await openUfs({ uri: `webhdfs://${address}/${root}`, readOnly, options: { user } });
    opened.push(one);
    return one;
  }

  /** Starts a proxy that follows redirects. If `before` returns "cut", it sends half the body. */
  async function proxy(before: (url: string) => unknown): Promise<string> {
    const relay = async (method: string, url: string, to: ServerResponse) => {
      const fault = await before(url);
      const response = await fetch(`http://${hdfs.address}${url}`, { method });
      const body = Buffer.from(await response.arrayBuffer());
      to.writeHead(response.status, { "content-length": body.length });
      if (fault === "cut") to.write(body.subarray(0, body.length / 2), () => to.destroy());
      else to.end(body);
    };
    const server = createServer(({ method, url }, to) => {
      relay(method!, url!, to).catch(() => to.destroy());
    }).listen(0, "127.0.0.1");
    opened.push(server);
    await once(server, "listening");
    return `127.0.0.1:${(server.address() as AddressInfo).port}`;
  }

  for (const user of ["hdfs", "weir"]) {
    it(`tells its own entries from those of others as the user ${user}`, async () => {
      const [mounted, superuser] = [await open({ user }), await open({ user: "hdfs" })];
      const checks = new BaseChecks(mounted, {});
      const wanted = { mode: 0o755, uid: 7007, gid: 7007, mtime: { sec: 5, nsec: 0 } };
      const base = { object: undefined, target: undefined, uploads: [{ ...wanted, size: 0 }] };
      for (const [writer, uid] of [
        [mounted, 7007],
        [superuser, 7008],
      ] as const) {
        const attributes = { ...wanted, uid };
        await writer.mkdir(`d${uid}`, attributes);
        await writer.write(`f${uid}`, Readable.from([]), { size: 0, attributes });
        assert.equal(await checks.isOthersDirectory(`d${uid}`, wanted), writer !== mounted);
        assert.equal(
          await checks.isOurs((await checks.stat(`f${uid}`))!, base),
          writer === mounted,
        );
      }
    });
  }

  it("recognizes a file of the mount's user only as an upload for the recorded user", async () => {
    const checks = new BaseChecks(ufs, {});
    const mtime = { sec: 5, nsec: 0 };
    const isUpload = async (path: string, uid: number) => {
      const base = { object: undefined, target: undefined, uploads: [{ size: 0, mtime, uid }] };
      return checks.isOurs((await checks.stat(path))!, base);
    };
    const attributes = { mode: 0o400, uid: 7007, gid: 7007, mtime };
    await ufs.write("own", Readable.from([]), { size: 0, attributes });
    await ufs.write("other", Readable.from([]), { size: 0, attributes: { mtime } });
    assert.equal(await isUpload("own", 7007), true);
    assert.equal(await isUpload("own", 7008), false);
    assert.equal(await isUpload("other", 7007), false);
  });

  it("recognizes a file with a new mtime by its id", async () => {
    const checks = new BaseChecks(ufs, {});
    const change = { mtime: { sec: 9, nsec: 0 } };
    await put(ufs, "f", "old");
    const object = (await ufs.stat("f"))!;
    const base = { object, rights: object, target: undefined, uploads: [] };
    const isRetimed = async () => {
      await ufs.setAttributes("f", change);
      return checks.isRetimed((await checks.stat("f"))!, base, change);
    };
    assert.equal(await isRetimed(), true);
    await put(ufs, "f", "new");
    assert.equal(await isRetimed(), false);
  });

  for (const [user, permission] of [
    ["weir", "777"],
    ["weir", "700"],
    ["hdfs", "700"],
  ] as const) {
    it(`puts nothing in another user's ${permission} hidden directories as the user ${user}`, async () => {
      const mounted = await open({ user });
      const kept = keptPath(9 as InodeId, "cluster");
      for (const name of [unlinkedDirectory, stagingDirectory, kept]) {
        await call("PUT", name, `MKDIRS&permission=${permission}`);
        await call("PUT", name, "SETOWNER&owner=eve");
      }
      await put(mounted, "f", "secret");
      await assert.rejects(mounted.rename("f", `${kept}/1`, { of: "file" }), {
        code: "PermissionDenied",
      });
      const unlinked = { path: `${unlinkedDirectory}/1`, must: true };
      assert.deepEqual(await mounted.delete("f", { of: "file", unlinked }), {
        movedToUnlinkedPath: false,
      });
      assert.equal(await mounted.stat("f"), undefined);
      await assert.rejects(put(mounted, stagingPath(randomUUID(), "cluster"), "secret"), {
        code: "PermissionDenied",
      });
      for (const name of [unlinkedDirectory, stagingDirectory, kept])
        assert.doesNotMatch(await call("GET", name, "LISTSTATUS"), /pathSuffix/);
    });
  }

  describe("UFS contract", () => {
    describeUfsContract({ open, makesLinks: false });
  });

  const target = () => ({ uri: `webhdfs://${hdfs.address}/${root}`, options: { user: "weir" } });
  describeMountContract(target);

  it("shares only those files of a data set that everyone may read", () =>
    withCluster(target(), async (client) => {
      for (const path of ["closed/f", "open/f", "open/secret"]) await put(ufs, path, path);
      const modes = { closed: 750, open: 755, "open/f": 644, "open/secret": 640 };
      for (const [path, mode] of Object.entries(modes))
        await call("PUT", path, `SETPERMISSION&permission=${mode}`);
      const { uri, options } = target();
      await client.mounts.add("/set", uri, { options, immutable: true, shared: true });
      await client.dataSets.wait("/set");
      const user = client.as({ uid: 1234, gid: 1234, groups: [] });
      assert.equal(await text(user.readFile("/set/open/f")), "open/f");
      for (const path of ["closed/f", "open/secret"])
        await assert.rejects(user.stat(`/set/${path}`), { code: "NotFound" });
    }));

  it("resumes a read of several blocks after a disconnect", async () => {
    const content = randomBytes(9 * 1024 ** 2);
    const fingerprint = await ufs.write("f", chunksOf(content), { size: content.length });
    let reads = 0;
    const address = await proxy((url) => url.includes("op=OPEN") && ++reads <= 2 && "cut");
    assert.ok(content.equals(await readWhole(await open({ address }), "f", { fingerprint })));
    assert.equal(reads, 3);
  });

  it("detects a file that is replaced while being opened", async () => {
    const fingerprint = await put(ufs, "f", "first");
    const address = await proxy((url) => url.includes("op=OPEN") && put(ufs, "f", "other"));
    await assert.rejects(readWhole(await open({ address }), "f", { fingerprint }), {
      code: "Stale",
    });
  });

  it("preserves directory names that are special in URLs", async () => {
    const names = ["a b", "a%2Fb", "a%b", "a+b", "a;b=c", "{a}"];
    for (const name of names) {
      await put(ufs, `${name}/${name}`, name);
      assert.equal(String(await readWhole(ufs, `${name}/${name}`)), name);
    }
    const { entries } = await ufs.list("", { limit: 99 });
    assert.deepEqual(
      entries.map(({ name }) => name),
      names,
    );
  });

  it("has the permissions of the configured user", async () => {
    await ufs.mkdir("d", { mode: 0o755 });
    await ufs.write("d/f", chunksOf("x"), { size: 1, attributes: { mode: 0o600 } });
    const other = await open({ user: "ann" });
    await assert.rejects(readWhole(other, "d/f"), { code: "PermissionDenied" });
    await assert.rejects(put(other, "d/g", "x"), { code: "PermissionDenied" });
  });

  it("writes read-only files, and changes their mtime", async () => {
    const attributes = { mode: 0o444, mtime: { sec: 1000, nsec: 0 } };
    await ufs.write("f", chunksOf("x"), { size: 1, attributes });
    await ufs.setAttributes("f", { mtime: { sec: 2000, nsec: 0 } });
    const { mode, mtime } = (await ufs.stat("f"))!;
    assert.deepEqual([mode, mtime.sec], [0o444, 2000]);
  });

  it("finds nothing below a file", async () => {
    await put(ufs, "f", "x");
    assert.equal(await ufs.stat("f/below/deeper"), undefined);
  });

  it("reports an exceeded quota", async () => {
    await call("PUT", "", "SETQUOTA&storagespacequota=1");
    await assert.rejects(put(ufs, "f", "data"), { code: "NoSpace" });
  });

  it("reports a cluster without datanodes as unavailable", async () => {
    const empty = await startHdfs(0);
    opened.push(empty);
    const writer = await open({ user: "hdfs", address: empty.address });
    await assert.rejects(put(writer, "f", "x"), { code: "Unavailable" });
  });

  it("sets file owners as the superuser, and still writes files otherwise", async () => {
    for (const [user, uid] of Object.entries({ hdfs: 1, ann: 65_534 })) {
      const writer = await open({ user });
      await writer.write(user, chunksOf("x"), { size: 1, attributes: { uid: 1, gid: 1 } });
      assert.equal((await ufs.stat(user))?.uid, uid);
    }
  });

  describe("sweep contract", () => describeSweepContract(open));

  it("keeps a previous version whose file never got its name back", async () => {
    const name = replacedName("interrupted");
    await put(ufs, "interrupted", "only version");
    const keeps = (await ufs.stat("interrupted"))!.fingerprint;
    await ufs.write("interrupted", chunksOf(Buffer.from("new")), { size: 3, keeps });
    await call("DELETE", "interrupted", "DELETE");
    await ufs.sweep!("", { ageMs: -3_600_000, unused: [name] });
    assert.ok((await call("GET", "", "LISTSTATUS")).includes(name));
  });

  it("sweeps a killed writer's file once it is old", async () => {
    const old = Date.now() - 2 * 3_600_000;
    const [fresh, left] = [1, 2].map(() => `.weir-tmp-write-${randomUUID()}`);
    for (const name of [fresh!, left!]) {
      await put(ufs, "f", "part");
      await call("PUT", "f", `RENAME&destination=/${root}/${name}`);
      // A running write also sets its file's mtime, which may be long ago.
      await call("PUT", name, `SETTIMES&modificationtime=${old}`);
    }
    await call("PUT", left!, `SETTIMES&accesstime=${old}`);
    assert.deepEqual((await ufs.list("", { limit: 9 })).entries, []);
    await ufs.sweep!("", { ageMs: 3_600_000 });
    const listing = await call("GET", "", "LISTSTATUS");
    assert.deepEqual([listing.includes(fresh!), listing.includes(left!)], [true, false]);
  });
});
