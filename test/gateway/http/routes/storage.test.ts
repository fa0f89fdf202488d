import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { mkdir, readdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { DataJob } from "../../../../src/api/schemas/data-jobs.ts";
import type { Mount } from "../../../../src/api/schemas/mounts.ts";
import type { DataPolicy, PathPolicy } from "../../../../src/api/schemas/policies.ts";
import type { ConflictPage, WritebackPage } from "../../../../src/api/schemas/writeback.ts";
import { eventually } from "../../../support/eventually.ts";
import { AdminApi } from "./admin-api.ts";

describe("The routes for mounts, policies, data jobs and write-back", function () {
  this.timeout(120_000);
  const api = new AdminApi({ workers: 1, overrides: { master: { writebackDelayMs: 0 } } });
  const onHost = (path: string) => join(api.cluster.directory, path);
  const newUfs = async (name: string, ...files: string[]) => {
    await mkdir(onHost(name));
    for (const file of files) await writeFile(onHost(`${name}/${file}`), Buffer.alloc(1000));
    return `file://${onHost(name)}`;
  };
  const finish = async (request: string, body?: object) => {
    const { id } = await api.ok<DataJob>(request, body);
    return eventually("the job", async () => {
      const job = await api.ok<DataJob>(`GET /data-jobs/${id}`);
      return job.state === "done" && job;
    });
  };

  it("add, change and remove a mount whose name is not UTF-8", async () => {
    const request = { path: "/m\ufffdFF", uri: await newUfs("m") };
    await api.fails("403 NotPermitted", "POST /mounts", request, api.user);
    assert.equal((await api.ok<Mount>("POST /mounts", request)).path, request.path);
    assert.ok((await api.ok<Mount>("PATCH /mounts?path=/m%FF/", { readOnly: true })).readOnly);
    assert.ok((await api.ok<Mount>("PATCH /mounts?path=/m%FF", { immutable: true })).immutable);
    await assert.rejects(api.client.mkdir("/m\xff/d"), { code: "ReadOnly" });
    assert.deepEqual(await api.ok("DELETE /mounts?path=/m%FF"), { discarded: 0 });
    await api.ok("PATCH /mounts?path=/", { shared: true });
  });

  it("never return a mount's credentials", async () => {
    const server = createServer((_request, response) =>
      response.setHeader("content-type", "text/html").end("<title>Index of /</title>"),
    );
    await once(server.listen(0, "127.0.0.1"), "listening");
    try {
      const uri = `http://127.0.0.1:${(server.address() as AddressInfo).port}/`;
      const added = await api.ok("POST /mounts", {
        path: "/web",
        uri,
        readOnly: true,
        options: { token: "hunter2" },
      });
      assert.doesNotMatch(JSON.stringify([added, await api.ok("GET /mounts")]), /hunter2|token/);
      await api.ok("DELETE /mounts?path=/web");
    } finally {
      server.close().closeAllConnections();
    }
  });

  it("blame the request for a UFS that cannot be used", async () => {
    await api.fails("400 InvalidArgument", "POST /mounts", { path: "/x" });
    await api.fails("422 Unavailable", "POST /mounts", {
      path: "/x",
      uri: "http://127.0.0.1:2/",
      readOnly: true,
    });
  });

  it("merge policy changes, and remove what is null", async () => {
    await api.client.mkdir("/p/below", { parents: true });
    await api.ok("PATCH /policy?path=/p", {
      pin: {},
      ttl: { seconds: 600 },
      quota: { bytes: 9, inodes: 5 },
    });
    const { own } = await api.ok<PathPolicy>("PATCH /policy?path=/p", {
      pin: null,
      quota: { bytes: null },
    });
    assert.deepEqual(own, { ttl: { seconds: 600, action: "free" }, quota: { inodes: 5 } });
    assert.equal((await api.ok<PathPolicy>("GET /policy?path=/p/below")).sources["ttl"], "/p");
    assert.deepEqual(await api.ok("GET /policies"), { policies: [{ path: "/p", policy: own }] });
    await api.fails("400 InvalidArgument", "PATCH /policy?path=/p", { pinned: true });
    await api.fails("400 InvalidArgument", "PATCH /policy?path=/p", {
      replication: { min: 3, max: 1 },
    });
    assert.deepEqual((await api.ok<PathPolicy>("DELETE /policy?path=/p")).own, {});
  });

  it("load matching files, and cancel a slow job", async () => {
    await api.ok("POST /mounts", { path: "/d", uri: await newUfs("d", "é.csv", "b", "c", "e") });
    const job = await finish("POST /data-jobs", { kind: "load", path: "/d", pattern: "é*" });
    assert.deepEqual([job.done, job.movedBytes, job.pattern], [1, 1000, "é*"]);
    const slow = await api.ok<DataJob>("POST /data-jobs", {
      kind: "load",
      path: "/d",
      bytesPerSecond: 1,
    });
    assert.deepEqual(await api.ok("GET /data-jobs", undefined, api.user), { jobs: [] });
    assert.equal((await api.ok<DataJob>(`POST /data-jobs/${slow.id}/cancel`)).state, "cancelled");
  });

  it("migrate files between the layers of a union", async () => {
    const layers = [
      { name: "hot", uri: await newUfs("hot", "f") },
      { name: "cold", uri: await newUfs("cold") },
    ];
    await api.ok("POST /mounts", { path: "/u", layers, writeLayer: "hot" });
    await api.ok("PUT /migration-policies/cool", { path: "/u", from: "hot", to: "cold" });
    assert.deepEqual(
      (await finish("POST /migration-policies/cool/run", { dryRun: true })).samples,
      ["/u/f"],
    );
    await finish("POST /migration-policies/cool/run");
    assert.ok((await readdir(onHost("cold"))).includes("f"));
    assert.equal((await api.ok<DataPolicy>("GET /migration-policies/cool")).runs.at(-1)!.done, 1);
    await api.ok("DELETE /migration-policies/cool");
    await api.fails("404 NotFound", "GET /migration-policies/cool");
  });

  it("list and dismiss a conflict", async () => {
    await api.client.writeFile("/both", Buffer.from("ours"), { writeType: "MUST_CACHE" });
    await writeFile(onHost("root/both"), "theirs");
    await api.ok("POST /data-jobs", { kind: "persist", path: "/both" });
    const conflict = await eventually(
      "a conflict",
      async () => (await api.ok<ConflictPage>("GET /conflicts")).conflicts[0],
    );
    assert.match(conflict.path, /^\/\.both\.conflict-/);
    await api.fails("403 NotPermitted", "GET /conflicts", undefined, api.user);
    await api.ok("POST /conflicts/dismiss", { ids: [conflict.id] });
    assert.deepEqual(await api.ok("GET /conflicts"), { conflicts: [] });
  });

  it("page through failed write-back, and discard or retry it [needs: root]", async () => {
    const uri = await newUfs("w");
    const mount = (...args: string[]) => execFileSync("mount", [...args, onHost("w")]);
    const failed = (query: string) => api.ok<WritebackPage>(`GET /writeback?failed=true&${query}`);
    mount("-t", "tmpfs", "tmpfs");
    try {
      await api.ok("POST /mounts", { path: "/w", uri });
      mount("-o", "remount,ro");
      for (const path of ["/w/a", "/w/b"]) await api.client.writeFile(path, Buffer.from("x"));
      await eventually(
        "two failures",
        async () => (await failed("")).operations.length === 2,
        90_000,
      );
      const first = await failed("limit=1");
      const second = await failed(`after=${first.next}`);
      assert.deepEqual(
        [...first.operations, ...second.operations].map(({ path }) => path),
        ["/w/a", "/w/b"],
      );
      mount("-o", "remount,rw");
      await api.fails("404 NotFound", "POST /writeback/discard", {
        ids: [999_999, first.operations[0]!.id],
      });
      assert.deepEqual(await api.ok("POST /writeback/retry", { all: true }), { count: 1 });
      await eventually("write-back", async () => (await failed("")).total === 0);
      assert.deepEqual(await readdir(onHost("w")), ["b"]);
    } finally {
      execFileSync("umount", ["--lazy", onHost("w")]);
    }
  });
});
