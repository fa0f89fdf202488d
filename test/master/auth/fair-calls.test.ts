import assert from "node:assert/strict";
import {
  type Infer,
  list,
  optional,
  struct,
  text,
  unsigned,
} from "../../../src/lib/codec/schema.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { fairCalls } from "../../../src/master/auth/fair-calls.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { method } from "../../../src/rpc/tcp/method.ts";
import { RpcServer } from "../../../src/rpc/tcp/server.ts";
import type { CallContext } from "../../../src/rpc/tcp/calls.ts";
import { ManualClock } from "../../support/manual-clock.ts";

const request = struct({
  label: text,
  caller: struct({ uid: unsigned() }),
  commands: optional(list(struct({ kind: text }))),
});
const methodOf = (name: string) => method(name, request, struct({}));
const [ann, eve] = [1001, 1002];

describe("The calls to a master", () => {
  let server: RpcServer;
  let client: RpcClient;
  let started: string[];

  beforeEach(async () => {
    started = [];
    server = await RpcServer.listen({
      host: "127.0.0.1",
      port: 0,
      logger,
      scheduler: fairCalls(() => 0),
    });
    const handler = ({ label }: Infer<typeof request>, { signal }: { signal: AbortSignal }) => {
      started.push(label);
      if (label !== "hangs") return {};
      return new Promise<object>((resolve) => signal.addEventListener("abort", () => resolve({})));
    };
    for (const name of ["mutate", "getStatus", "keepSession", "heartbeat"]) {
      server.handle(methodOf(name), handler);
    }
    client = new RpcClient({ host: "127.0.0.1", port: server.port, logger });
  });

  afterEach(async () => {
    client.close();
    await server.close();
  });

  const call = (name: string, uid: number, label: string, kinds?: string[]) => {
    const commands = kinds?.map((kind) => ({ kind }));
    return client.call(
      methodOf(name),
      { label, caller: { uid }, commands },
      { deadlineMs: 60_000 },
    );
  };
  /** Sends calls that arrive together with those that follow, and are too large to start at once. */
  const flood = () => [
    call("getStatus", ann, "first"),
    ...Array.from({ length: 10 }, () => call("mutate", eve, "flood", Array(64).fill("create"))),
  ];

  it("overtake a flood if they are another user's, or keep the cluster running", async () => {
    await Promise.all([
      ...flood(),
      call("getStatus", eve, "own read"),
      call("mutate", ann, "other user", ["create"]),
      call("keepSession", eve, "keep-alive"),
      call("mutate", eve, "recall", ["releaseDirectories"]),
      call("heartbeat", eve, "heartbeat"),
    ]);
    const early = ["first", "other user", "keep-alive", "recall", "heartbeat"];
    assert.deepEqual(started, [...early, ...Array<string>(10).fill("flood"), "own read"]);
  });

  it("keep a release in order with the mutations of all users of a client", async () => {
    await Promise.all([
      ...flood(),
      call("mutate", ann, "release", ["release"]),
      call("mutate", eve, "second release", ["release"]),
      call("mutate", ann, "retain", ["retain"]),
    ]);
    assert.deepEqual(started.slice(-4), ["flood", "release", "second release", "retain"]);
  });

  it("include keep-alives of a client that has too many other calls running", async () => {
    for (let i = 0; i < 1024; i++) call("getStatus", eve, "hangs").catch(() => undefined);
    await assert.rejects(call("getStatus", eve, "refused"), { code: "Busy" });
    await call("keepSession", eve, "keep-alive");
  });

  it("wait beside other users if they are a flood of a user's keep-alives", async () => {
    const scheduler = fairCalls(() => 0, new ManualClock());
    const enter = (name: string, uid: number) => {
      const context = { principal: { kind: "token", role: "user", uid } } as CallContext;
      return scheduler.enter(name, { caller: { uid } }, context, 1);
    };
    void enter("getStatus", ann);
    const entered = Array.from({ length: 1000 }, () => enter("keepSession", eve));
    assert.ok(entered.at(-1) instanceof Promise);
    assert.equal(typeof enter("getStatus", eve), "function");
  });
});
