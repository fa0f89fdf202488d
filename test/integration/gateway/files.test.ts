import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { PassThrough } from "node:stream";
import { WeirClient } from "../../../src/client/client.ts";
import { fileInfo, fileList, fileLocations } from "../../../src/api/schemas/files.ts";
import { undefinedOn } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { type GatewayRequest, startGateway } from "../../support/gateway.ts";
import { configOfUser } from "../../support/users.ts";
import { describeBatches } from "./batches.ts";
import { assertProblem, beginUpload, useGatewayCluster } from "./gateway-cluster.ts";

const mib = 1024 * 1024;

describe("the files API", () => {
  const parts = useGatewayCluster({
    quotaBytes: { MEM: 8 * mib, SSD: 64 * mib },
    overrides: {
      master: { sessionTimeoutMs: 4000, retiredGraceMs: 2000, writebackDelayMs: 0 },
      worker: { blockSizeBytes: mib },
    },
  });
  const send = (route: string, request?: GatewayRequest) =>
    parts.gateway.fetch(`/api/v1/files${route}`, request);
  const put = (path: string, body: string | Buffer, request?: GatewayRequest) =>
    send(`/content?path=${path}`, { method: "PUT", body, ...request });
  const get = (path: string, headers = {}) => send(`/content?path=${path}`, { headers });
  const textOf = async (path: string) => (await get(path)).text();
  const stat = async (path: string) =>
    fileInfo.parse(await (await send(`/stat?path=${path}`)).json());
  const list = async (path: string) =>
    fileList.parse(await (await send(`/list?path=${path}`)).json());
  const inUfs = (path: string) => join(parts.cluster.directory, "root", path);

  describe("in batches", () => describeBatches(parts));

  it("stores any content type, and serves it as an inert attachment", async () => {
    for (const type of ["application/json", "text/html", "text/plain", "not a type"]) {
      assert.ok(
        (await put("/x.html", `<script>${type}`, { headers: { "content-type": type } })).ok,
      );
      assert.equal(await textOf("/x.html"), `<script>${type}`);
    }
    const body = new URLSearchParams({ token: parts.gateway.adminToken });
    const { headers } = await send("/download?path=/x.html", { method: "POST", token: "", body });
    assert.equal(headers.get("content-type"), "application/octet-stream");
    assert.match(headers.get("content-disposition")!, /^attachment/);
    assert.match(headers.get("content-security-policy")!, /sandbox/);
    body.set("token", "wrong");
    await assertProblem(
      send("/download?path=/x.html", { method: "POST", body }),
      401,
      "Unauthenticated",
    );
    assert.equal((await put("/x.html", "")).status, 200);
    assert.equal(await textOf("/x.html"), "");
  });

  it("serves ranges and conditional requests", async () => {
    const etag = (await put("/r&writeType=THROUGH", "0123456789")).headers.get("etag")!;
    await parts.admin.sync("/");
    const head = await send("/content?path=/r", { method: "HEAD" });
    assert.deepEqual([head.headers.get("etag"), head.headers.get("content-length")], [etag, "10"]);
    for (const [headers, status, text] of [
      [{ range: "bytes=2-4", "if-range": etag }, 206, "234"],
      [{ range: "bytes=8-99", "if-match": `"x", ${etag}` }, 206, "89"],
      [{ range: "bytes=-3" }, 206, "789"],
      [{ range: "bytes=-99" }, 206, "0123456789"],
      [{ range: "bytes=0-1,5-6" }, 200, "0123456789"],
      [{ range: "bytes=2-4", "if-range": '"old"' }, 200, "0123456789"],
      [{ "if-none-match": `W/${etag}` }, 304, ""],
      [{ "if-modified-since": head.headers.get("last-modified") }, 304, ""],
    ] as const) {
      const response = await get("/r", headers);
      assert.deepEqual([response.status, await response.text()], [status, text]);
    }
    await assertProblem(get("/r", { range: "bytes=10-" }), 416, "InvalidArgument");
    await assertProblem(get("/r", { "if-match": '"old"' }), 412, "VersionConflict");
    await assertProblem(get("/"), 409, "IsDirectory");
  });

  it("checks the condition of a PUT when the upload ends", async () => {
    const create = () => put("/once", "a", { headers: { "if-none-match": "*" } });
    const statuses = (await Promise.all([create(), create(), create()])).map((each) => each.status);
    assert.deepEqual(
      statuses.sort((a, b) => a - b),
      [201, 412, 412],
    );
    const headers = { "if-match": (await stat("/once")).etag! };
    const slow = await beginUpload(parts, "/once", { headers });
    assert.equal((await put("/once", "b", { headers })).status, 200);
    slow.body.end();
    await assertProblem(slow.response, 412, "VersionConflict");
    await assertProblem(send("?path=/once", { method: "DELETE", headers }), 422, "NotSupported");
    assert.equal(await textOf("/once"), "b");
  });

  it("keeps the old file and no debris when a PUT is cut off or its gateway dies", async () => {
    await put("/cut/old&parents=true&writeType=CACHE_THROUGH", "old");
    const doomed = await startGateway(parts.cluster, { name: "doomed" });
    const abort = new AbortController();
    const uploads = [];
    try {
      for (const path of ["/cut/old", "/cut/new"]) {
        uploads.push(await beginUpload(parts, path, { signal: abort.signal }));
        uploads.push(await beginUpload({ ...parts, gateway: doomed }, path));
      }
      for (const { body } of uploads) body.write(randomBytes(2 * mib));
      for (const { inode } of uploads) {
        await eventually(
          "a commit",
          async () => (await parts.admin.inodes.getStatus(inode)).size > 0,
        );
      }
    } finally {
      abort.abort();
      await doomed.stop();
    }
    for (const { inode } of uploads) {
      const find = () => parts.admin.inodes.getStatus(inode).catch(undefinedOn("NotFound"));
      await eventually("the upload to be collected", async () => (await find()) === undefined);
    }
    assert.equal(await textOf("/cut/old"), "old");
    assert.equal((await list("/cut")).entries.length, 1);
    assert.deepEqual(await readdir(inUfs("cut")), ["old"]);
  });

  it("shows readers and the UFS only whole versions while a file is replaced", async () => {
    const content = (byte: number) => Buffer.alloc(100_000 + byte, byte);
    await writeFile(inUfs("hot"), content(0));
    await parts.admin.sync("/");
    for (let round = 1; round <= 30; round++) {
      const [written, ...seen] = await Promise.all([
        put("/hot", content(round)),
        readFile(inUfs("hot")),
        ...[1, 2, 3].map(async () => Buffer.from(await (await get("/hot")).arrayBuffer())),
      ]);
      assert.equal(written.status, 200);
      for (const bytes of seen)
        assert.ok(bytes.equals(content(bytes[0]!)), bytes.toString("utf8", 0, 200));
    }
    await parts.admin.replicas.persist("/hot", { wait: true });
    assert.ok((await readFile(inUfs("hot"))).equals(content(30)));
    assert.deepEqual(
      (await readdir(inUfs(""))).filter((name) => name.startsWith("hot")),
      ["hot"],
    );
  });

  it("keeps a snapshot at its version while the same client writes", async () => {
    await put("/snapshot", "old");
    const snapshot = await parts.admin.openSnapshot("/snapshot");
    const writer = await parts.admin.open("/snapshot", "r+");
    await writer.write(0, Buffer.from("newer"));
    assert.equal(Buffer.from(await snapshot.read(0, 9)).toString(), "old");
    await writer.close();
    assert.equal(Buffer.from(await snapshot.read(0, 9)).toString(), "old");
    await snapshot.close();
  });

  it("follows symbolic links, and replaces only one hard link", async () => {
    await put("/first&writeType=THROUGH", "old");
    await parts.admin.link("/first", "/second");
    await parts.admin.symlink("first", "/link");
    await put("/link&writeType=THROUGH", "new");
    assert.deepEqual([await textOf("/first"), await textOf("/second")], ["new", "old"]);
    assert.equal(await readFile(inUfs("second"), "utf8"), "old");
  });

  it("enforces permissions and quotas, and keeps a replaced file private", async () => {
    const config = await configOfUser(parts.cluster, { uid: 15_001 });
    const { token } = config.security;
    await send("/mkdir", { method: "POST", json: { path: "/open", mode: "777" } });
    await put("/open/secret&mode=600", "old");
    await assertProblem(put("/open/secret", "x", { token }), 403, "PermissionDenied");
    await assertProblem(put("/denied", randomBytes(4 * mib), { token }), 403, "PermissionDenied");
    const { inode, body, response } = await beginUpload(parts, "/open/secret");
    const user = await WeirClient.connect({ config, logger: silentLogger, name: "user" });
    const peek = user.inodes.open(inode, { read: true, write: false }).finally(() => user.close());
    await assert.rejects(peek, { code: "PermissionDenied" });
    body.end();
    assert.equal((await response).status, 200);
    await assertProblem(send("/content?path=/open/secret", { token }), 403, "PermissionDenied");
    await parts.admin.policies.set("/open", { quota: { bytes: 100, inodes: undefined } });
    assert.equal((await put("/open/own", "a".repeat(90), { token })).status, 201);
    assert.equal((await put("/open/own", "b".repeat(90), { token })).status, 200);
    await assertProblem(put("/open/own", "c".repeat(200), { token }), 507, "QuotaExceeded");
    assert.equal(await textOf("/open/own"), "b".repeat(90));
  });

  it("refuses an upload that exceeds a quota before its body ends", async () => {
    await put("/limited/a&parents=true", Buffer.alloc(10 * mib));
    await parts.admin.policies.set("/limited", { quota: { bytes: mib, inodes: undefined } });
    assert.equal((await put("/limited/a", Buffer.alloc(9 * mib))).status, 200);
    const { body, response } = await beginUpload(parts, "/limited/b");
    body.write(Buffer.alloc(9 * mib));
    await assertProblem(response, 507, "QuotaExceeded");
    body.end();
  });

  it("never acknowledges an append to a file that was replaced meanwhile", async () => {
    const appendDuringPut = async (start: string, hasBegun: () => Promise<unknown>) => {
      const body = new PassThrough();
      body.write(start);
      const response = send("/append?path=/raced", { method: "POST", body });
      await eventually("the append to begin", hasBegun);
      assert.ok((await put("/raced", "new")).ok);
      body.end("end");
      return response;
    };
    const large = appendDuringPut("x".repeat(mib), () => parts.admin.exists("/raced"));
    await assertProblem(large, 412, "VersionConflict");
    const small = await appendDuringPut("+", () => put("/unrelated", "x"));
    assert.deepEqual([small.status, await textOf("/raced")], [200, "new+end"]);
  });

  it("accepts a THROUGH upload that is replaced before its body is persisted", async () => {
    const puts = Array.from({ length: 20 }, (_, index) => put("/t&writeType=THROUGH", `${index}`));
    for (const response of await Promise.all(puts)) assert.ok(response.ok, await response.text());
    assert.equal(await readFile(inUfs("t"), "utf8"), await textOf("/t"));
  });

  it("does not interleave concurrent appends", async () => {
    const lines = ["a", "b", "c", "d"].map((letter) => `${letter.repeat(200_000)}\n`);
    await Promise.all(lines.map((body) => send("/append?path=/log", { method: "POST", body })));
    assert.ok((await textOf("/log")).split(/^/m).sort().join("") === lines.join(""));
  });

  const appendAt = (inode: number, offset: string, body: string, token?: string) =>
    send(`/append-at?inode=${inode}&offset=${offset}`, { method: "POST", body, token });

  it("appends at an offset once, however often the request is repeated", async () => {
    await put("/pieces&writeType=CACHE_THROUGH", "ab");
    const { inode } = await stat("/pieces");
    assert.ok((await appendAt(inode, "2&durability=flush", "cd")).ok);
    await assertProblem(appendAt(inode, "2", "cd"), 412, "VersionConflict");
    await assertProblem(appendAt(inode, "2&resume=true", "cXef"), 412, "VersionConflict");
    await assertProblem(appendAt(inode, "5&resume=true", "f"), 412, "VersionConflict");
    assert.ok((await appendAt(inode, "2&resume=true&durability=flush", "cdef")).ok);
    assert.ok((await appendAt(inode, "2&resume=true", "cdef")).ok);
    assert.equal(await readFile(inUfs("pieces"), "utf8"), "abcdef");

    const rivals = await Promise.all(["1", "2", "3"].map((body) => appendAt(inode, "6", body)));
    const winners = rivals.flatMap(({ ok }, index) => (ok ? [index + 1] : []));
    assert.equal(winners.length, 1);
    assert.equal(await textOf("/pieces"), `abcdef${winners[0]}`);
    await put("/pieces", "another");
    await assertProblem(appendAt(inode, "7", "x"), 404, "NotFound");
  });

  it("does not let an inode number bypass a private directory", async () => {
    await parts.admin.mkdir("/closed", { mode: 0o700 });
    const { inode } = await parts.admin.writeFile("/closed/a", [], { mode: 0o666 });
    const { token } = (await configOfUser(parts.cluster, { uid: 4321 })).security;
    await assertProblem(appendAt(inode, "0", "x", token), 403, "PermissionDenied");
    const unreadable = await parts.admin.writeFile("/unreadable", [], { mode: 0o600 });
    for (const each of [inode, unreadable.inode]) {
      await assertProblem(
        send(`/content?path=/a&inode=${each}`, { token }),
        403,
        "PermissionDenied",
      );
    }
  });

  it("reads a renamed file by its inode number", async () => {
    await put("/rotated", "old");
    const { inode } = await stat("/rotated");
    await parts.admin.rename("/rotated", "/rotated.1");
    assert.equal(await textOf(`/rotated&inode=${inode}`), "old");
  });

  it("pages through hostile names, and addresses each by its listed path", async () => {
    const names = ["%22%0D%0A<b>", "a+b%2B%2541", "caf%C3%A9", "caf%E9"];
    for (const name of names) await put(`/names/${name}&parents=true`, name);
    assert.ok(await parts.admin.exists("/names/caf\xe9"));
    assert.ok(await parts.admin.exists("/names/a b+%41"));
    let after: string | undefined = "";
    for (const name of names) {
      const page = await list(`/names&limit=1&after=${encodeURIComponent(after!)}`);
      assert.equal(await textOf(encodeURIComponent(page.entries[0]!.path)), name);
      after = page.next;
    }
    assert.equal(after, undefined);
  });

  it("reports cached bytes, pins and locations", async () => {
    await put("/c/a&parents=true", randomBytes(3 * mib));
    await parts.admin.policies.set("/c/a", { pin: {} });
    await parts.admin.replicas.persist("/c", { wait: true });
    await writeFile(inUfs("c/b"), "cold");
    await parts.admin.sync("/c");
    await eventually("the worker's report", async () => {
      const { entries } = await list("/c&cache=true");
      assert.deepEqual(
        entries.flatMap((each) => [each.cachedBytes, each.pinned]),
        [3 * mib, true, 0, false],
      );
      return true;
    });
    const located = await send(`/locations?path=/c/a&offset=${mib}&length=1`);
    const { blocks } = fileLocations.parse(await located.json());
    assert.deepEqual(
      blocks.map(({ offset, hosts }) => [offset, hosts.length]),
      [[mib, 1]],
    );
  });

  it("renames, changes and deletes", async () => {
    await put("/d/a&parents=true", "a");
    assert.equal(
      (await send("/rename", { method: "POST", json: { from: "/d", to: "/e" } })).status,
      204,
    );
    await send("/attributes?path=/e/a", { method: "PATCH", json: { mode: "640", mtimeMs: 1500 } });
    const { mode, mtimeMs } = await stat("/e/a");
    assert.deepEqual([mode, mtimeMs], ["0640", 1500]);
    await assertProblem(send("?path=/e", { method: "DELETE" }), 409, "NotEmpty");
    assert.equal((await send("?path=/e&recursive=true", { method: "DELETE" })).status, 204);
    await assertProblem(get("/e/a"), 404, "NotFound");
  });

  it("uploads a file that is larger than all tiers", async () => {
    const content = randomBytes(96 * mib + 1);
    assert.equal((await put("/huge", content)).status, 201);
    assert.ok(content.equals(Buffer.from(await (await get("/huge")).arrayBuffer())));
  });
});

describe("the files API on the machine of a file's last holder", () => {
  const parts = useGatewayCluster({
    workers: 2,
    overrides: { client: { writeReplicas: 1 }, master: { writebackDelayMs: 0 } },
  });

  it("serves an ordinary user from that worker, without a copy on the owner", async () => {
    const { gateway, cluster, admin } = parts;
    const { token } = (await configOfUser(cluster, { uid: 2000 })).security;
    const workersOf = async (path: string) => {
      const response = await gateway.fetch(`/api/v1/files/locations?path=${path}`);
      return fileLocations.parse(await response.json()).workers.length;
    };
    // The holder of each file is also its owner half of the time.
    for (let index = 0; index < 12; index++) {
      const path = `/${index}/file`;
      const route = `/api/v1/files/content?path=${path}`;
      await gateway.fetch(`${route}&parents=true`, { method: "PUT", body: "content" });
      await eventually(
        "the file to reach the UFS",
        async () => (await admin.stat(path)).persistence === "persisted",
      );
      assert.equal(await (await gateway.fetch(route, { token })).text(), "content");
      assert.equal(await workersOf(path), 1);
    }
  });
});
