/** Tests of batched reads through the SDK, the REST API and the CLI. Blocks have 1 MiB. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { PassThrough, Readable } from "node:stream";
import { prefetchResult } from "../../../src/api/schemas/batches.ts";
import { problemDetails } from "../../../src/api/schemas/common.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { type FileRange, Weir } from "../../../src/client/sdk.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { maxBatchItems, maxResolvedFiles } from "../../../src/rpc/protocol/bulk-reads.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { firstReadOf, openRawBlocks, readText } from "../../support/raw-blocks.ts";
import { configOfUser } from "../../support/users.ts";
import { weir, weirIn } from "../support/weir-command.ts";
import { assertProblem, type useGatewayCluster } from "./gateway-cluster.ts";

const MiB = 1024 * 1024;
const limits = { deadlineMs: 10_000, idempotent: true };
const large = randomBytes(2 * MiB + 5);
/** The content of an item, or its error code. */
type Outcome = Buffer | string;
type Parts = ReturnType<typeof useGatewayCluster>;

async function read(client: WeirClient, items: Parameters<Weir["readFiles"]>[0]) {
  const outcomes: Outcome[] = [];
  for await (const { bytes, error } of new Weir(client).readFiles(items))
    outcomes.push(error ? error.code : Buffer.from(bytes));
  return outcomes;
}

function parseFrames(body: Buffer): Outcome[] {
  const outcomes: Outcome[] = [];
  const earlier: Buffer[] = [];
  for (let at = 0; at < body.length;) {
    const kind = body[at];
    earlier.push(body.subarray(at + 5, (at += 5 + body.readUInt32BE(at + 1))));
    if (kind === 0) outcomes.push(Buffer.concat(earlier.splice(0)));
    if (kind === 2)
      outcomes.push(problemDetails.parse(JSON.parse(String(earlier.splice(0).at(-1)))).code);
  }
  return outcomes;
}

/** Mounts a new directory with these files, and returns its paths in Weir and on the disk. */
async function mount({ cluster, admin }: Parts, files: Record<string, string | Buffer>) {
  const at = `/batch-${randomBytes(4).toString("hex")}`;
  const directory = join(cluster.directory, at);
  await mkdir(directory);
  for (const [name, content] of Object.entries(files))
    await writeFile(join(directory, name), content);
  await admin.mounts.add(at, `file://${directory}`, {});
  return { at, directory };
}

/** Creates files of every form, and returns items with their outcomes. */
async function everyKind(parts: Parts) {
  const { admin } = parts;
  const { at } = await mount(parts, { é: "0123456789", empty: "", large, patched: "aaaa" });
  await admin.writeFile(`${at}/dirty`, Buffer.from("dirty"), { writeType: "MUST_CACHE" });
  await admin.symlink("dirty", `${at}/link`);
  await admin.writeFile(`${at}/sparse`, Buffer.from("s"), { writeType: "MUST_CACHE" });
  for (const [name, offset] of Object.entries({ patched: 1, sparse: 17 * MiB })) {
    const handle = await admin.open(`${at}/${name}`, "r+");
    await handle.write(offset, Buffer.from("b")).finally(() => handle.close());
  }
  const cases: [FileRange, Outcome][] = [
    [{ path: "é" }, Buffer.from("0123456789")],
    [{ path: "absent" }, "NotFound"],
    [{ path: "é", start: -3 }, Buffer.from("789")],
    [{ path: "é", start: -99, end: -8 }, Buffer.from("01")],
    [{ path: "é", start: 8, end: 99 }, Buffer.from("89")],
    [{ path: "é", start: 5, end: 2 }, Buffer.alloc(0)],
    [{ path: "empty" }, Buffer.alloc(0)],
    [{ path: "large", start: -4 }, large.subarray(-4)],
    [{ path: "large", start: 7, end: MiB }, large.subarray(7, MiB)],
    [{ path: "large", start: MiB - 2, end: MiB + 2 }, large.subarray(MiB - 2, MiB + 2)],
    [{ path: "large" }, large],
    [{ path: "" }, "IsDirectory"],
    [{ path: "empty/x" }, "NotDirectory"],
    [{ path: "x".repeat(300) }, "NameTooLong"],
    // It exceeds a window, and so is streamed.
    [{ path: "sparse" }, Buffer.from(`s${"\0".repeat(17 * MiB - 1)}b`)],
    [{ path: "link" }, Buffer.from("dirty")],
    [{ path: "patched" }, Buffer.from("abaa")],
  ];
  const files = cases.map(([range]) => ({ ...range, path: `${at}/${range.path}` }));
  return { files, expected: cases.map(([, outcome]) => outcome) };
}

export function describeBatches(parts: Parts): void {
  const clients = {} as Record<"local" | "remote", WeirClient>;
  const post = (route: string, json: object, token = parts.gateway.adminToken) =>
    parts.gateway.fetch(`/api/v1/files/${route}`, { method: "POST", json, token });
  const outcomesOf = async (response: Promise<Response>) =>
    parseFrames(Buffer.from(await (await response).arrayBuffer()));

  before(async () => {
    const config = await configOfUser(parts.cluster, { uid: 4242 });
    clients.local = parts.admin;
    clients.remote = await WeirClient.connect({ config, logger, name: "batches" });
  });
  after(() => clients.remote.close());

  for (const where of ["local", "remote"] as const) {
    it(`reads files of every form in order, with an error per file (${where})`, async () => {
      const { files, expected } = await everyKind(parts);
      for (let pass = 0; pass < 2; pass++)
        assert.deepEqual(await read(clients[where], files), expected);
    });

    it(`needs one call to the leader and no ordinary open (${where})`, async () => {
      const { at } = await mount(parts, { a: "a", large });
      const client = clients[where].as(
        where === "local" ? "superuser" : { uid: 4242, gid: 4242, groups: [] },
      );
      const called: string[] = [];
      const call = client.masters.call.bind(client.masters);
      client.masters.call = (method, ...rest) => (called.push(method.name), call(method, ...rest));
      client.inodes.open = () => assert.fail("opened");
      const starts = Array.from({ length: 200 }, (_, index) => index * 8192);
      const ranges = starts.map((start) => ({ path: `${at}/large`, start, end: start + 8000 }));
      const before = client.inodes.readBytes[where];
      assert.deepEqual(await read(client, [`${at}/a`, ...ranges]), [
        Buffer.from("a"),
        ...ranges.map(({ start, end }) => large.subarray(start, end)),
      ]);
      assert.deepEqual(called, ["resolveFiles"]);
      assert.equal(client.inodes.readBytes[where] - before, 200 * 8000 + 1);
    });
  }

  it("reads an object that has changed in the UFS, but never mixes two versions", async () => {
    const { at, directory } = await mount(parts, { large });
    const [head, tail] = [{ end: 2 }, { start: -2 }].map((r) => ({ path: `${at}/large`, ...r }));
    const both = async () => (await read(clients.remote, [head!, tail!])).map(String);
    await read(clients.remote, [head!]);
    await writeFile(join(directory, "large"), Buffer.alloc(2 * MiB, "n"));
    assert.deepEqual(await both(), [String(large.subarray(0, 2)), "Stale"]);
    await read(clients.remote, [tail!]);
    await writeFile(join(directory, "large"), Buffer.alloc(3 * MiB, "x"));
    assert.deepEqual(await both(), ["xx", "xx"]);
  });

  it("opens files singly but concurrently if their group times out", async () => {
    const { at } = await mount(parts, { a: "abc" });
    const client = parts.admin.as("superuser");
    const call = client.masters.call.bind(client.masters);
    const late = new WeirError("DeadlineExceeded", "Too late");
    let [running, most] = [0, 0];
    client.masters.call = (method, ...rest) => {
      if (method.name === "resolveFiles") return Promise.reject(late);
      most = Math.max(most, ++running);
      return call(method, ...rest).finally(() => running--);
    };
    const items = [`${at}/a`, `${at}/absent`, { path: `${at}/a`, start: -1 }];
    assert.deepEqual((await read(client, items)).map(String), ["abc", "NotFound", "c"]);
    assert.equal(most, 2);
  });

  it("tries a path again for ranges that come after its failure", async () => {
    const range = { path: "/batch-late", start: 1 };
    const input = new PassThrough({ objectMode: true });
    const results = new Weir(parts.admin).readFiles(input);
    input.write(range);
    const seen: string[] = [];
    for await (const { bytes, error } of results) {
      if (seen.push(error?.code ?? String(bytes)) > 1) break;
      await parts.admin.writeFile(range.path, Buffer.from("ab"));
      input.end(range);
    }
    assert.deepEqual(seen, ["NotFound", "b"]);
  });

  it("lets a read-only user announce files, but not load them", async () => {
    const path = `${(await mount(parts, { a: "a" })).at}/a`;
    const config = await configOfUser(parts.cluster, { uid: 4243, role: "read-only" });
    const client = await WeirClient.connect({ config, logger, name: "read-only" });
    const raw = await openRawBlocks(config, client.masters.credentials);
    try {
      await assert.rejects(client.cacheFiles([path], "load").next(), { code: "NotPermitted" });
      for await (const { error } of client.cacheFiles([path], "hint")) assert.ifError(error);
      const block = await firstReadOf(client, path);
      const [worker] = await client.inodes.workers.live();
      const load = (token: typeof block.token) =>
        readText(raw, worker!.id, { ...block, token, keep: "load" });
      await assert.rejects(load(block.token), { code: "PermissionDenied" });
      await assert.rejects(load({ ...block.token!, mayLoad: true }), { code: "Unauthenticated" });
    } finally {
      await Promise.all([raw.close(), client.close()]);
    }
    const before = clients.remote.inodes.readBytes.remote;
    for await (const { error } of clients.remote.cacheFiles([path], "load")) assert.ifError(error);
    assert.equal(clients.remote.inodes.readBytes.remote, before, "a user's load became a read");
  });

  it("takes a bounded part of an endless input, and ends it", async () => {
    let [taken, onEnd] = [0, () => {}];
    const ended = new Promise<void>((resolve) => (onEnd = resolve));
    const endless = function* () {
      try {
        for (;;) yield `relative-${taken++}`;
      } finally {
        onEnd();
      }
    };
    const results = new Weir(parts.admin).readFiles(endless());
    await results.next();
    await parts.admin.stat("/");
    await results.return(undefined);
    await ended;
    assert.ok(taken <= 8 * maxResolvedFiles, `${taken} items`);
  });

  it("serves an input that waits for results, and passes its failure on", async () => {
    const { at } = await mount(parts, { a: "b", b: "end" });
    const seen: string[] = [];
    let onResult = () => {};
    const input = async function* () {
      const answered = new Promise<void>((resolve) => (onResult = resolve));
      yield `${at}/a`;
      await answered;
      yield `${at}/${seen[0]}`;
      throw new RangeError("input");
    };
    await assert.rejects(async () => {
      for await (const { bytes } of new Weir(parts.admin).readFiles(input())) {
        seen.push(String(bytes));
        onResult();
      }
    }, RangeError);
    assert.deepEqual(seen, ["b", "end"]);
  });

  it("streams frames over HTTP, with the caller's rights", async () => {
    const { files, expected } = await everyKind(parts);
    const { token } = (await configOfUser(parts.cluster, { uid: 4242 })).security;
    await parts.admin.writeFile("/batch-secret", Buffer.from("s"), { mode: 0o600 });
    const response = post("read", { files: [{ path: "/batch-secret" }, ...files] }, token);
    assert.deepEqual(await outcomesOf(response), ["PermissionDenied", ...expected]);
    assert.deepEqual(await outcomesOf(post("read", { files: [] })), []);
    await assertProblem(post("read", { files }, "wrong"), 401, "Unauthenticated");
  });

  it("gives an intruder no layout and no grant for a private file", async () => {
    const { at } = await mount(parts, { open: "o", closed: "c" });
    await parts.admin.setAttributes(`${at}/closed`, { mode: 0o600 });
    await parts.admin.mkdir(`${at}/private`, { mode: 0o700 });
    await parts.admin.writeFile(`${at}/private/a`, Buffer.from("a"));
    const paths = ["closed", "private/a", "private/absent", "open"].map((name) => ({
      path: `${at}/${name}`,
      willRead: { offset: 0, length: 1 },
    }));
    const request = { paths };
    const { outcomes, layouts, token } = await clients.remote.masters.call(
      masterApi.resolveFiles,
      request,
      limits,
    );
    const { inode } = await parts.admin.stat(`${at}/open`);
    const denied = "PermissionDenied";
    assert.deepEqual(
      outcomes.map((each) => (each.kind === "failed" ? each.code : "inode" in each && each.inode)),
      [denied, denied, denied, inode],
    );
    assert.deepEqual([layouts.length, token!.grants.map((each) => each.inode)], [1, [inode]]);
    const { inode: parent } = await parts.admin.mkdir(`${at}/private/open`, { mode: 0o755 });
    const below = clients.remote.masters.call(masterApi.resolveFiles, { paths, parent }, limits);
    await assert.rejects(below, { code: denied });
  });

  it("refuses oversized batches at the gateway and the leader", async () => {
    const { admin } = parts;
    const many = <T>(length: number, item: T) => Array.from({ length }, () => item);
    const invalid = { code: "InvalidArgument" } as const;
    const files = many(maxBatchItems + 1, { path: "/" });
    await assertProblem(post("read", { files }), 400, invalid.code);
    const paths = many(maxResolvedFiles + 1, { path: "/", willRead: { offset: 0, length: 0 } });
    const request = { paths };
    await assert.rejects(admin.masters.call(masterApi.resolveFiles, request, limits), invalid);
  });

  it("prefetches over HTTP, so that reads no longer need the UFS", async () => {
    const { at, directory } = await mount(parts, { a: "a", large });
    const paths = ["a", "absent", "large"].map((name) => `${at}/${name}`);
    const { errors } = prefetchResult.parse(await (await post("prefetch", { paths })).json());
    assert.deepEqual(
      errors.map(({ index, code }) => [index, code]),
      [[1, "NotFound"]],
    );
    for (const name of ["a", "large"]) await rm(join(directory, name));
    assert.deepEqual(await read(clients.remote, paths), [Buffer.from("a"), "NotFound", large]);
  });

  it("loads a list with the CLI, and reports each failure", async () => {
    const { at, directory } = await mount(parts, { é: "a", empty: "", gone: large, large });
    await parts.admin.stat(`${at}/gone`);
    await rm(join(directory, "gone"));
    const list = join(parts.cluster.directory, "list");
    await writeFile(list, `é\r\n\nabsent\nempty\ngone\n${at}/large`);
    const load = (...args: string[]) => weir(parts.cluster.configPath, "fs", "load", ...args);
    const { status, stdout, stderr } = await load("--from-list", list, at, "--json");
    assert.deepEqual(JSON.parse(stdout), { files: 3, bytes: large.length + 1, failed: 2 });
    assert.match(stderr, /absent","code":"NotFound".*gone","code":"NotFound"/s);
    assert.equal(status, 1);
    await rm(join(directory, "large"));
    assert.deepEqual(await read(clients.remote, [`${at}/large`]), [large]);
    const stdin = Readable.from(
      [`${at}/lar`, "ge\r", `\n${at}/é`].map((each) => Buffer.from(each)),
    );
    const piped = ["fs", "load", "--from-list", "-", "--config", parts.cluster.configPath];
    assert.match((await weirIn({ stdin }, piped)).stdout, /^Loaded 2 files/);
    assert.match((await load("--from-list", list)).stderr, /load "é": expected an absolute path/);
    assert.match((await load("--from-list", `${list}-no`)).stderr, /Cannot read the list/);
    assert.match((await load("--from-list", list, "--background")).stderr, /cannot be used with/);
    assert.match((await load()).stderr, /missing required argument/i);
  });
}
