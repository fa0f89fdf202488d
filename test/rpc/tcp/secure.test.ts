/** Tests authentication errors, certificate changes and limits on a secure RPC port. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { connect, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { systemClock } from "../../../src/lib/clock.ts";
import { bytes, list, struct, unsigned } from "../../../src/lib/codec/schema.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import type { FrameConnection } from "../../../src/rpc/tcp/connection.ts";
import { authenticate, type Method, method } from "../../../src/rpc/tcp/method.ts";
import { RpcServer } from "../../../src/rpc/tcp/server.ts";
import { maxConnectionsPerUser, UserBudgets } from "../../../src/rpc/tcp/user-budgets.ts";
import { encodeBody, encodeFrame, maxMessageBytes, notLeader } from "../../../src/rpc/tcp/wire.ts";
import { createAuthority, issueCertificate } from "../../../src/security/tls/authority.ts";
import { Credentials } from "../../../src/security/tls/credentials.ts";
import { maxPending } from "../../../src/security/tls/listener.ts";
import { type CertificateRole, refusedToken } from "../../../src/security/principal.ts";
import { connectTo } from "../../../src/security/tls/tls.ts";
import { eventually } from "../../support/eventually.ts";
import { framed } from "../../support/hostile-values.ts";

const host = "127.0.0.1";
const zeros = method("zeros", struct({ size: unsigned() }), struct({ body: bytes }));
const hang = method("hang", struct({ body: bytes, numbers: list(unsigned()) }), struct({}));
const limits = { deadlineMs: 60_000, idempotent: false };
const ask = (client: MasterConnection) => client.call(zeros, { size: 1 }, limits);

function request<Q>(id: number, called: Method<Q, object>, value: Q): Buffer {
  const body = encodeBody(called.request, value);
  return framed(encodeFrame({ kind: "request", id, method: called.name, deadlineMs: 0, body }));
}

describe("Secure RPC", function () {
  this.timeout(40_000);
  let root: string;
  let ours: Awaited<ReturnType<typeof createAuthority>>;
  let theirs: typeof ours;
  let server: RpcServer;
  let hangingCalls: number;
  let presented: string[];
  let failures: WeirError[];
  const opened: { close(): unknown }[] = [];

  async function files(
    role: CertificateRole,
    first: { signer?: string; ca?: string; lifetimeMs?: number; token?: string } = {},
  ) {
    const certsDir = mkdtempSync(join(root, role));
    const config = loadConfig({ flags: { security: { certsDir } } });
    const replace = async ({
      signer = ours.signer,
      ca = ours.certificate + theirs.certificate,
      lifetimeMs,
    }: typeof first) => {
      const pem = await issueCertificate(signer, {
        clusterName: config.clusterName,
        role,
        lifetimeMs,
      });
      writeFileSync(join(certsDir, `${role}.pem`), pem, { mode: 0o600 });
      writeFileSync(join(certsDir, "ca.crt"), ca);
    };
    await replace(first);
    const security = { ...config.security, token: first.token };
    return Object.assign(new Credentials({ ...config, security }, role), { replace });
  }
  const user = (token = "ann") => files("admin", { token, ca: ours.certificate });

  async function serve(credentials: Credentials | undefined): Promise<RpcServer> {
    const made = await RpcServer.listen({
      host,
      port: 0,
      logger,
      credentials,
      verifyToken: async (name) => {
        presented.push(name);
        if (failures.length > 0) throw failures.shift()!;
        const ids = { uid: 1, gid: 1, groups: [] };
        return { kind: "token", role: "user", name, tokenId: name, expiresAtMs: Infinity, ...ids };
      },
    });
    made.handle(zeros, ({ size }) => ({ body: Buffer.alloc(size) }));
    made.handle(hang, (_, { signal }) => {
      hangingCalls++;
      return once(signal, "abort");
    });
    opened.push(made);
    return made;
  }

  function clientOf(credentials: Credentials | undefined, servers = [server]) {
    const masters = servers.map(({ port }) => ({ host, port }));
    const client = new MasterConnection({ masters, logger, clock: systemClock, credentials });
    opened.push(client);
    return client;
  }

  function tracked(socket: Socket): Socket {
    opened.push({ close: () => socket.destroy() });
    return socket.on("error", () => undefined).resume();
  }
  const raw = (credentials?: Credentials) =>
    tracked(connectTo({ host, port: server.port }, credentials, "master", () => undefined));

  async function authenticated(): Promise<Socket> {
    const socket = raw(await user());
    socket.write(request(1, authenticate, { token: "ann" }));
    await once(socket, "data");
    return socket;
  }

  const refused = (client: MasterConnection, message: RegExp) =>
    assert.rejects(ask(client), { code: "Unauthenticated", outcome: "notApplied", message });

  before(async () => {
    root = mkdtempSync(join(tmpdir(), "weir-secure-"));
    [ours, theirs] = [await createAuthority("ours"), await createAuthority("theirs")];
  });
  after(() => rmSync(root, { recursive: true }));
  beforeEach(async () => {
    [presented, failures, hangingCalls] = [[], [], 0];
    server = await serve(await files("master", { ca: ours.certificate }));
  });
  afterEach(() => Promise.all(opened.splice(0).map((each) => each.close())));

  it("rejects only the oversized call among those queued behind a handshake", async () => {
    const client = clientOf(await user()).leader;
    const oversized = client.call(
      hang,
      { body: Buffer.alloc(maxMessageBytes), numbers: [] },
      limits,
    );
    const next = client.call(zeros, { size: 4 }, limits);
    await assert.rejects(oversized, { code: "InvalidArgument", outcome: "notApplied" });
    assert.equal((await next).body.length, 4);
  });

  it("names the fix when only one side is insecure", async () => {
    await refused(clientOf(undefined), /requires TLS.*security\.insecure/);
    await refused(
      clientOf(await user(), [await serve(undefined)]),
      /not use TLS.*security\.insecure/,
    );
  });

  it("names the fix for a bad server, and sends it no token", async () => {
    const foreign = await serve(await files("master", theirs));
    const worker = await serve(await files("worker"));
    await refused(clientOf(await user(), [foreign]), /not trusted.*ca\.crt/);
    await refused(clientOf(await user(), [worker]), /not that of a master.*Hint/);
    await ask(clientOf(await user("bob"), [foreign, server, server]));
    assert.deepEqual(presented, ["bob"]);
  });

  it("names the fix for an untrusted client, even during a large request", async () => {
    const client = clientOf(await files("admin", theirs), [server, server, server]);
    await refused(client, /not trusted.*weir cert issue/);
    const large = client.call(hang, { body: Buffer.alloc(2 ** 23), numbers: [] }, limits);
    await assert.rejects(large, { code: "Unauthenticated" });
  });

  it("retries a token after a transient failure, but not after a refusal", async () => {
    failures = [
      notLeader(undefined),
      new WeirError("Busy", "busy"),
      new WeirError("Unavailable", "down"),
    ];
    await ask(clientOf(await user()));
    failures = [refusedToken("has expired")];
    await refused(clientOf(await user()), /has expired.*weir token create/);
    assert.equal(presented.length, 5);
  });

  it("ends connections when a certificate expires, and reconnects after renewal", async () => {
    const short = [
      await files("admin", { lifetimeMs: 3000 }),
      await files("master", { lifetimeMs: 3000 }),
    ];
    const clients = [clientOf(short[0]), clientOf(await user(), [await serve(short[1])])];
    await Promise.all(clients.map(ask));
    for (const [index, client] of clients.entries()) {
      await eventually("the connection to end", () => client.leader.link === undefined);
      await refused(client, /has expired.*weir cert issue/);
      await short[index]!.replace({});
      await ask(client);
    }
  });

  it("ends only the connections of a retired CA", async () => {
    const own = await files("master");
    server = await serve(own);
    const [kept, retired] = [
      clientOf(await files("admin")),
      clientOf(await files("admin", theirs)),
    ];
    await Promise.all([kept, retired].map(ask));
    const { link } = kept.leader;
    await own.replace({ ca: ours.certificate });
    await eventually("the connection to end", () => retired.leader.link === undefined);
    await refused(retired, /not trusted/);
    assert.equal(kept.leader.link, link);
  });

  it("checks one token per connection, and none without TLS", async () => {
    for (const socket of [raw(), raw(await user())]) {
      socket.write(
        Buffer.concat([1, 2].map((id) => request(id, authenticate, { token: `t${id}` }))),
      );
      await eventually("the connection to end", () => socket.closed);
    }
    assert.deepEqual(presented, ["t1"]);
  });

  it("ends unauthenticated connections in spite of pings [slow]", async () => {
    const [silent, pinging, known] = [raw(), raw(await user()), await authenticated()];
    const timer = setInterval(
      () => pinging.write(framed(encodeFrame({ kind: "ping", id: 0 }))),
      500,
    );
    opened.push({ close: () => clearInterval(timer) });
    await Promise.allSettled([once(silent, "close"), once(pinging, "close")]);
    assert(!known.closed);
  });

  it("serves other hosts during a flood of handshakes, and closes without waiting", async () => {
    const flood: Socket[] = [];
    while (flood.length < maxPending + 10) {
      flood.push(tracked(connect({ host, port: server.port, localAddress: "127.0.0.2" })));
      await once(flood.at(-1)!, "connect");
    }
    flood[100]!.write(Buffer.of(0x16));
    await clientOf(await user()).leader.call(zeros, { size: 1 }, limits);
    await eventually("ten to be closed", () => flood.filter(({ closed }) => closed).length >= 10);
    await server.close();
  });

  it("tells clients to retry until it has handlers", async () => {
    server = await RpcServer.listen({ host, port: 0, logger });
    opened.push(server);
    const early = clientOf(undefined).leader.call(zeros, { size: 1 }, limits);
    await assert.rejects(early, { code: "Unavailable", outcome: "notApplied" });
  });

  it("limits a user's running calls across connections", async () => {
    const ann = await user();
    const send = (size: number, count: number) =>
      clientOf(ann).leader.call(
        hang,
        { body: Buffer.alloc(size), numbers: Array<number>(count).fill(0) },
        limits,
      );
    await assert.rejects(send(0, 2 ** 20), { code: "TooLarge" });
    // Send one at a time, or the separate limit on incomplete requests could be reached first.
    for (const count of [1, 2, 3, 4]) {
      send(15e6, 0).catch(() => undefined);
      await eventually("the call to run", () => hangingCalls === count);
    }
    await assert.rejects(send(15e6, 0), { code: "Busy" });
    await ask(clientOf(await user("bob")));
  });

  it("limits a user's incomplete requests and unread responses together", async () => {
    const sockets = await Promise.all([1, 2, 3, 4, 5].map(authenticated));
    for (const socket of sockets.slice(0, 2))
      socket.pause().write(request(2, zeros, { size: 12e6 }));
    const part = request(2, hang, { body: Buffer.alloc(16e6), numbers: [] }).subarray(0, -1);
    for (const socket of sockets.slice(2)) socket.write(part);
    await eventually("a connection to end", () => sockets.some(({ closed }) => closed));
    await ask(clientOf(await user()));
  });

  it("limits a user's connections", () => {
    const budgets = new UserBudgets();
    const connections = Array.from(
      { length: maxConnectionsPerUser },
      () => ({}) as FrameConnection,
    );
    const [budget] = connections.map((each) => budgets.join("ann", each));
    assert.throws(() => budgets.join("ann", {} as FrameConnection), { code: "Busy" });
    budgets.join("bob", {} as FrameConnection);
    budgets.leave(budget!, connections[0]!);
    budgets.join("ann", connections[0]!);
  });
});
