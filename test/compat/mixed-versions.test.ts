/**
 * Tests the refusal between incompatible builds against stand-ins, which send what the released
 * builds send. test/releases/mixed-versions.test.ts runs the builds themselves.
 */
import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { join } from "node:path";
import { viewCluster } from "../../src/client/monitoring/cluster-view.ts";
import { systemClock } from "../../src/lib/clock.ts";
import { type Build, formatVersion } from "../../src/lib/codec/format-version.ts";
import { pack } from "../../src/lib/codec/packr.ts";
import { struct } from "../../src/lib/codec/schema.ts";
import { earlyBuild, VersionMismatch } from "../../src/lib/codec/version-mismatch.ts";
import { loadConfig } from "../../src/lib/config/config.ts";
import { WeirError } from "../../src/lib/errors.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { thisBuild } from "../../src/lib/package.ts";
import { reasonOf, versionRefusal } from "../../src/raft/host/network/handshake.ts";
import { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import { failedMaster } from "../../src/rpc/protocol/problems.ts";
import { RpcClient } from "../../src/rpc/tcp/client.ts";
import { ClusterPin } from "../../src/rpc/tcp/cluster-pin.ts";
import { FrameConnection } from "../../src/rpc/tcp/connection.ts";
import { method, streamMethod } from "../../src/rpc/tcp/method.ts";
import { RpcServer } from "../../src/rpc/tcp/server.ts";
import type { Frame } from "../../src/rpc/tcp/wire.ts";
import { doctor } from "../support/doctor.ts";
import { withTempDir } from "../support/temp-dir.ts";

const host = "127.0.0.1";
const limits = { deadlineMs: 30_000, idempotent: true };
const methodNamed = (name: string) => method(name, struct({}), struct({}));
const work = methodNamed("work");
const future = { oldestFormat: formatVersion + 1, newestFormat: formatVersion + 2, release: "9.0" };

function assertRefusal(text: string, format: number): true {
  for (const part of [
    "incompatible versions: ",
    `runs release 0.1.0 (format ${format})`,
    `runs release ${thisBuild.release} (formats 17 to ${formatVersion})`,
    `there is no rolling upgrade from format ${format}. Stop all its processes cleanly, install release ${thisBuild.release}`,
  ]) {
    assert.ok(text.includes(part), `"${part}" is missing from: ${text}`);
  }
  return true;
}

const isRefusalOf = (format: number) => (error: WeirError) => {
  assert.deepEqual([error.code, error.outcome], ["NotSupported", "notApplied"], error.message);
  return assertRefusal(error.message, format);
};

describe("builds of different formats", () => {
  const cleanups: (() => unknown)[] = [];
  /** The calls that any server has executed, and the names under which stand-ins got requests. */
  let executed: string[];
  let received: string[];

  beforeEach(() => {
    [executed, received] = [[], []];
  });

  afterEach(async () => {
    for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
  });

  /** Starts a server that answers like a released build with the one method `work`. */
  async function releasedServer(format: 15 | 16 | 17): Promise<number> {
    const refusalOf = (wireName: string): string | undefined => {
      const [name, needed = 0] = wireName.split("@");
      if (format === 15) {
        return wireName === "work"
          ? undefined
          : `Cannot call "${wireName}": there is no such method`;
      }
      if (Number(needed) <= format && name === "work") return undefined;
      const lacking = Number(needed) > format ? `format version ${needed}` : "such method";
      return `Cannot call "${name!}": the server runs release 0.1.0, which has no ${lacking}. Hint: upgrade the cluster first`;
    };
    const server = createServer((socket: Socket) => {
      cleanups.push(() => socket.destroy());
      const onFrame = (frame: Frame) => {
        const { id } = frame;
        if (frame.kind === "ping") connection.send({ kind: "pong", id });
        if (frame.kind === "bookmark" && format < 17)
          connection.close(new WeirError("Internal", ""));
        if (frame.kind !== "request") return;
        received.push(frame.method);
        const refusal = refusalOf(frame.method);
        if (refusal !== undefined) {
          connection.send({ kind: "error", id, error: new WeirError("NotSupported", refusal) });
          return;
        }
        executed.push("work");
        connection.send({ kind: "reply", id, body: pack([]) });
      };
      const connection = new FrameConnection(socket, { peer: "client", onFrame, onClose() {} });
    });
    await once(server.listen(0, host), "listening");
    cleanups.push(() => server.close());
    return (server.address() as AddressInfo).port;
  }

  async function currentServer(clusterVersion: () => number | undefined): Promise<number> {
    const server = await RpcServer.listen({ host, port: 0, logger, clusterVersion });
    for (const name of ["work", "openSession", "registerWorker"]) {
      server.handle(methodNamed(name), () => (executed.push(name), {}));
    }
    cleanups.push(() => server.close());
    return server.port;
  }

  function clientOf(port: number, pin?: ClusterPin): RpcClient {
    const client = new RpcClient({ host, port, logger, pin });
    cleanups.push(() => client.close());
    return client;
  }

  /** Connects like another build. Returns a function that makes a call, and returns its error. */
  function otherClient(port: number, build?: Build) {
    let answer: (error: WeirError | undefined) => void;
    const onFrame = (frame: Frame) => {
      if (frame.kind !== "pong") answer(frame.kind === "error" ? frame.error : undefined);
    };
    const socket = connect(port, host);
    cleanups.push(() => socket.destroy());
    const connection = new FrameConnection(socket, { peer: "server", onFrame, onClose() {} });
    if (build !== undefined) connection.send({ kind: "ping", id: 0, build });
    return (name: string, fields: unknown[] = []) =>
      new Promise<WeirError | undefined>((resolve) => {
        answer = resolve;
        connection.send({
          kind: "request",
          id: 1,
          method: name,
          deadlineMs: 0,
          body: pack(fields),
        });
      });
  }

  for (const format of [15, 16] as const) {
    describe(`a server of format ${format}`, () => {
      it("executes no call or stream of this build, which names both builds", async () => {
        const client = clientOf(await releasedServer(format));
        const items = streamMethod("work", struct({}), struct({}));
        const { signal } = new AbortController();
        await assert.rejects(client.call(work, {}, limits), isRefusalOf(format));
        await assert.rejects(client.stream(items, {}, { signal }).next(), isRefusalOf(format));
        await assert.rejects(client.call(work, {}, limits), isRefusalOf(format));
        assert.deepEqual(executed, []);
      });

      it("is recognized although it hangs up on a bookmark", async () => {
        const pin = new ClusterPin();
        pin.note({ clusterId: "c", restoredAt: 0, termIndex: 1, termStartedMs: 1, index: 1 });
        const call = clientOf(await releasedServer(format), pin).call(work, {}, limits);
        await assert.rejects(call, isRefusalOf(format));
      });

      it("fails a call only if most masters are like it", async () => {
        const old = [await releasedServer(format), await releasedServer(format)];
        const current = await currentServer(() => formatVersion);
        const callAll = (...ports: number[]) => {
          const masters = ports.map((port) => ({ host, port }));
          const connection = new MasterConnection({ masters, logger, clock: systemClock });
          return connection.call(work, {}, limits).finally(() => connection.close());
        };
        await callAll(old[0]!, current, await currentServer(() => formatVersion));
        await assert.rejects(callAll(...old, current), isRefusalOf(format));
      });

      it("is the cause that weir status, weir backup create and weir doctor name", async () => {
        const masters = [{ name: "m", host, rpcPort: await releasedServer(format), raftPort: 1 }];
        const text = JSON.stringify({ masters, security: { insecure: true } });
        const view = viewCluster(loadConfig({ file: { path: "weir.yaml", text } }));
        const error = await view.catch((thrown: unknown) => thrown);
        isRefusalOf(format)(error as WeirError);
        const { message, hint } = failedMaster("m", host, { error, isDown: false });
        assertRefusal(`${message} ${hint}`, format);
        await withTempDir(async (cwd) => {
          await writeFile(join(cwd, "weir.yaml"), text);
          assertRefusal(JSON.stringify(await doctor({ cwd })), format);
        });
      });
    });

    describe(`a process of format ${format}`, () => {
      const stated = format === 15 ? "weir-15" : [16, 16, "0.1.0"];

      it("can neither open a session nor register as a worker, at any cluster version", async () => {
        for (const version of [undefined, 17, formatVersion]) {
          const call = otherClient(await currentServer(() => version));
          isRefusalOf(format)((await call("openSession", [stated, "name"]))!);
          const { code, message } = (await call("registerWorker", [stated, "uuid"]))!;
          assert.equal(code, "ConfigInvalid");
          assertRefusal(message, format);
        }
        assert.deepEqual(executed, []);
      });

      it("is refused for good as a master", () => {
        const hello =
          format === 15
            ? [15, "messages", "weir", "cluster", "node", "old", "new"]
            : [stated, 16, "old", "messages", "weir"];
        const none = { nodeId: undefined, clusterId: undefined, members: undefined };
        const self = { name: "new", clusterName: "weir", stage: "member", ...none } as const;
        for (const version of [17, formatVersion]) {
          const { name, reply } = versionRefusal(pack([1, hello]), self, version)!;
          assert.deepEqual([name, reply.permanent], ["old", true]);
          assertRefusal(reply.reason, format);
        }
        assertRefusal(versionRefusal(pack([1, hello]), self, undefined)!.reply.reason, format);
      });
    });
  }

  it("do not pass on a master's advice to roll an upgrade from format 16", () => {
    const refused = { kind: "refused", permanent: true, removed: false, nodeId: "n" } as const;
    const reworded = (reason: string) => reasonOf({ ...refused, reason }, { own: "a", peer: "b" });
    const advice = "Hint: upgrade the cluster one minor release at a time";
    const reason = `it runs release 0.2.0, which supports cluster versions 17 to 18, but the cluster is at version 16. ${advice}`;
    assertRefusal(reworded(reason), 16);
    assert.equal(reworded("the cluster is not formed yet"), "the cluster is not formed yet");
  });

  it("cost a server of format 17 no request beyond the calls", async () => {
    const client = clientOf(await releasedServer(17));
    await client.call(work, {}, limits);
    await client.call(work, {}, limits);
    assert.deepEqual(received, ["work@17", "work"]);
  });

  it("tell a missing method of format 17 from a mismatch", async () => {
    const call = clientOf(await releasedServer(17)).call(methodNamed("later"), {}, limits);
    await assert.rejects(call, /which has no such method/);
  });

  it("let a client of format 17 call at both cluster versions", async () => {
    for (const version of [17, formatVersion]) {
      const call = otherClient(await currentServer(() => version));
      assert.ifError(await call("work"));
      assert.ifError(await call("openSession", [[17, 17, "0.1.0"], "name"]));
    }
  });

  it("refuse every call of a build that is too new", async () => {
    for (const version of [undefined, formatVersion]) {
      const call = otherClient(await currentServer(() => version), future);
      for (const name of ["work", `work@${future.oldestFormat}`, "unknown"]) {
        const error = await call(name);
        assert.ok(error instanceof VersionMismatch);
        const sides = `this process runs release 9.0 .*, but the server runs release ${thisBuild.release}`;
        assert.match(error.message, new RegExp(`${sides}.* Hint: upgrade the cluster one minor`));
      }
    }
    assert.deepEqual(executed, []);
  });

  it("follow the cluster version on an open connection", async () => {
    let version = formatVersion - 1;
    const next = { ...future, oldestFormat: formatVersion, newestFormat: formatVersion + 1 };
    const call = otherClient(await currentServer(() => version), next);
    assert.ok((await call("work")) instanceof VersionMismatch);
    version++;
    assert.ifError(await call("work"));
  });

  it("refuse a worker of format 17 once the upgrade is finalized", async () => {
    const call = otherClient(await currentServer(() => formatVersion), earlyBuild(17));
    const { code, message } = (await call("registerWorker", [[17, 17, "0.1.0"]]))!;
    assert.equal(code, "ConfigInvalid");
    assert.match(message, /this worker runs release 0\.1\.0 \(format 17\).* Hint: install a newer/);
  });
});
