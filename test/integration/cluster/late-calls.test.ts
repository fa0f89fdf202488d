/** Tests delayed, duplicated and oversized requests against a real master. */
import assert from "node:assert/strict";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { rootInodeId, type SessionId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { Infer, Schema } from "../../../src/lib/codec/schema.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import { method } from "../../../src/rpc/tcp/method.ts";
import { RpcServer } from "../../../src/rpc/tcp/server.ts";
import { createCommand, ListingWorker, MasterCluster } from "../support/master-cluster.ts";
import { weir } from "../support/weir-command.ts";

type Request = Infer<typeof masterApi.mutate.request>;

const options = { deadlineMs: 15_000, idempotent: true };

describe("A master that receives delayed or oversized requests", function () {
  this.timeout(60_000);
  let directory: string;
  let cluster: MasterCluster;
  let connection: MasterConnection;
  let worker: ListingWorker | undefined;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-late-"));
    cluster = await MasterCluster.start(directory, { count: 1 });
    connection = cluster.connect();
    worker = await ListingWorker.start(cluster);
  });
  after(async () => {
    connection.close();
    await worker?.stop();
    await cluster.close();
    await rm(directory, { recursive: true, force: true });
  });

  const open = async () =>
    (await connection.call(masterApi.openSession, { clientName: "test" }, options)).session;
  const mutate = (request: Request) => connection.call(masterApi.mutate, request, options);
  const requestOf = (session: SessionId, sequence: number, command: object) =>
    ({
      session,
      sequence,
      acknowledgedBelow: 0,
      atomic: false,
      commands: [command],
    }) as unknown as Request;

  it("rejects a 3 MB path with a short error and keeps running", async () => {
    const path = `/${"\x01".repeat(3_000_000)}`;
    for (const consistency of ["linearizable", "stale"] as const) {
      const call = connection.call(masterApi.resolve, { path, consistency }, options);
      await assert.rejects(call, (thrown: Error & { code?: string }) => {
        assert.equal(thrown.code, "NameTooLong");
        assert(thrown.message.length <= 2048, `${thrown.message.length} characters`);
        return true;
      });
    }
    const name = "\x01".repeat(3_000_000);
    const lookup = { parent: rootInodeId, name, consistency: "stale" } as const;
    await assert.rejects(connection.call(masterApi.lookup, lookup, options), {
      code: "NameTooLong",
    });
    const root = { path: "/", consistency: "linearizable" } as const;
    assert.equal(
      (await connection.call(masterApi.resolve, root, options)).status.kind,
      "directory",
    );
    assert(cluster.masters[0]!.running);
  });

  it("rejects names that are not byte strings, in both encoding and decoding", async () => {
    const names = [
      "\u0101",
      "a\u0161",
      "\ud83d\ude00",
      "\u0161".repeat(100),
      `${"a".repeat(254)}\u0100`,
    ];
    for (const name of names) {
      const lookup = { parent: rootInodeId, name, consistency: "linearizable" } as const;
      const looked = connection.call(masterApi.lookup, lookup, options);
      await assert.rejects(looked, { code: "InvalidArgument" });
      const made = mutate(requestOf(await open(), 0, createCommand(rootInodeId, name)));
      await assert.rejects(
        made,
        /^WeirError: Cannot encode ".*": expected a name with one character/,
      );
    }
    // A third-party client may send arbitrary text or other types instead of bytes.
    const anything = (wire: unknown): Schema<unknown> => ({
      layout: ["anything"],
      toWire: () => wire,
      fromWire: (value) => value,
      weigh: () => 0,
    });
    const hostile = [...names, "plain", 7, null, ["a"], { a: 1 }, new Date(0)];
    for (const name of hostile) {
      const session = await open();
      const create = ["create", [rootInodeId, name, "file", 0o644, 0, 0, null, false, true, null]];
      const calls: [string, unknown][] = [
        ["lookup", [rootInodeId, name, "linearizable"]],
        ["resolve", [name, "linearizable"]],
        ["mutate", [session, 0, 0, false, [create]]],
        ["mutate", [session, 0, 0, false, [["mount", [rootInodeId, name, "file:///", true, []]]]]],
      ];
      for (const [called, wire] of calls) {
        const raw = method(called, anything(wire), anything(undefined));
        await assert.rejects(connection.call(raw, undefined, options), (thrown: Error) => {
          assert.equal((thrown as Error & { code?: string }).code, "ProtocolError", called);
          // A date is a msgpack extension, which is refused before the request is decoded.
          const reason =
            name instanceof Date ? /not valid msgpack/ : /expected the bytes of a name/;
          assert.match(thrown.message, reason);
          return true;
        });
      }
    }
    const list = {
      directory: rootInodeId,
      after: undefined,
      limit: 10,
      consistency: "linearizable",
    } as const;
    assert.deepEqual((await connection.call(masterApi.list, list, options)).entries, []);
  });

  it("rejects a sequence number too large for exact window arithmetic", async () => {
    const session = await open();
    const unmount = { kind: "unmount", parent: rootInodeId, name: "m" };
    await assert.rejects(mutate(requestOf(session, 2 ** 53 - 8192, unmount)), {
      code: "InvalidArgument",
    });
  });

  it("is reported by the CLI as Unavailable, not as a timeout, if no leader can be found", async () => {
    const server = await RpcServer.listen({ host: "127.0.0.1", port: 0, logger: silentLogger });
    try {
      server.handle(masterApi.clusterMembers, () => new Promise(() => undefined));
      const path = join(directory, "silent.yaml");
      const port = String(server.port);
      await writeFile(
        path,
        `masters: [{name: master-1, host: 127.0.0.1, rpcPort: ${port}, raftPort: 1}]\nsecurity: {insecure: true}\n`,
      );
      const { status, stderr } = await weir(path, "cluster", "members");
      assert.match(stderr, /there is no leader/);
      assert.equal(status, 69);
    } finally {
      await server.close();
    }
  });

  it("repeats its rejection for a duplicate mount request, even if the UFS now exists", async () => {
    const session = await open();
    const store = join(directory, "later");
    const mount = {
      kind: "mount",
      parent: rootInodeId,
      name: "later",
      uri: `file://${store}`,
      readOnly: false,
      options: {},
    };
    const request = requestOf(session, 0, mount);
    const first = await mutate(request);
    const [refusal] = first.results;
    assert(refusal?.ok === false && refusal.code === "NotFound", JSON.stringify(first));
    await mkdir(store);
    assert.deepEqual(await mutate(request), first);
    const made = createCommand(rootInodeId, "beside");
    const together = {
      ...requestOf(session, 1, made),
      commands: [made, { ...mount, uri: `${mount.uri}/not` }],
    };
    const second = await mutate(together as Request);
    assert.deepEqual(
      second.results.map((result) => !result.ok && result.code),
      ["Cancelled", "NotFound"],
    );
    const beside = { path: "/beside", consistency: "linearizable" } as const;
    await assert.rejects(connection.call(masterApi.resolve, beside, options), { code: "NotFound" });
    const again = await mutate(requestOf(session, 2, mount));
    assert.equal(again.results[0]!.ok, true, "a new one looks again");
  });

  it("repeats its result for a duplicate mount request, even if the mount and UFS are gone", async () => {
    const session = await open();
    const store = join(directory, "store");
    await mkdir(store);
    const mount = requestOf(session, 0, {
      kind: "mount",
      parent: rootInodeId,
      name: "m",
      uri: `file://${store}`,
      readOnly: false,
      options: {},
    });
    const first = await mutate(mount);
    assert.equal(first.results[0]!.ok, true);
    const other = await open();
    const unmount = { kind: "unmount", parent: rootInodeId, name: "m" };
    assert.equal((await mutate(requestOf(other, 0, unmount))).results[0]!.ok, true);
    await worker!.stop();
    worker = undefined;
    const { position, results } = await mutate(mount);
    assert.deepEqual({ position, results }, { position: first.position, results: first.results });
    const refused = await mutate({ ...mount, sequence: 1 });
    assert.equal(refused.results[0]!.ok, false, "a new one does look at the store");
  });
});
