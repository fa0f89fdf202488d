/** Tests members that report in the handshake that they do not know this node. */
import assert from "node:assert/strict";
import { systemClock } from "../../src/lib/clock.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { Transport } from "../../src/raft/host/network/transport.ts";
import { eventually } from "../support/eventually.ts";

/** A transport of a member that knows nobody's name. */
function listen(name: string): Promise<Transport> {
  return Transport.listen({
    listen: { host: "127.0.0.1", port: 0 },
    peers: [],
    clock: systemClock,
    logger: silentLogger,
    identity: () => ({
      name,
      clusterName: "test",
      stage: "member",
      nodeId: `node-${name}`,
      clusterId: "c",
      members: [],
    }),
    roster: () => ({
      boundTo: () => undefined,
      wasRemoved: () => false,
      knownAt: undefined,
    }),
    onMessage: () => undefined,
    onSnapshot: (socket) => socket.close(),
    onBootstrap: (socket) => socket.close(),
    onAdmission: (socket) => socket.close(),
    onGone: () => undefined,
    onRefused: () => undefined,
  });
}

describe("raft transport: members that do not know this node", function () {
  this.timeout(30_000);
  let own: Transport;
  let other: Transport;

  beforeEach(async () => {
    own = await listen("a");
    other = await listen("b");
    own.setLinks(new Map([["node-b", { name: "b", host: "127.0.0.1", port: other.port }]]));
    await eventually("the link", () => own.hasConnection("node-b"));
    assert.deepEqual(own.disowning, ["b"]);
  });

  afterEach(async () => {
    await own.close();
    await other.close();
  });

  it("are forgotten when this node has become a member since", () => {
    own.forgetDisowning();
    assert.deepEqual(own.disowning, []);
  });

  it("count while they are reachable", async () => {
    await other.close();
    await eventually("the link to end", () => !own.hasConnection("node-b"));
    assert.deepEqual(own.disowning, []);
  });

  it("stop counting once they are no longer peers", () => {
    own.setLinks(new Map());
    assert.deepEqual(own.disowning, []);
  });
});
