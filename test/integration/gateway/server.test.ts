import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { resolve } from "node:path";
import { Agent, request } from "undici";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { viewCluster } from "../../../src/client/monitoring/cluster-view.ts";
import { whoami } from "../../../src/api/schemas/whoami.ts";
import { clientTlsOptions } from "../../../src/security/tls/tls.ts";
import { eventually } from "../../support/eventually.ts";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import { configOfUser } from "../../support/users.ts";
import { assertProblem, beginUpload, useGatewayCluster } from "./gateway-cluster.ts";
import { describePool } from "./pool.ts";

const me = "/api/v1/whoami";
const root = "/api/v1/files/stat?path=/";

describe("a gateway", () => {
  const parts = useGatewayCluster({ masters: 3 });
  const withAnother = async (
    environment: Record<string, string>,
    use: (gateway: TestGateway) => Promise<void>,
  ) => {
    const { adminToken } = parts.gateway;
    const gateway = await startGateway(parts.cluster, { name: "other", environment, adminToken });
    await use(gateway).finally(gateway.stop);
  };

  it("refuses missing, forged, revoked and expired tokens", async () => {
    const { gateway, admin } = parts;
    const revoked = await admin.users.createToken("admin-0");
    const expired = await admin.users.createToken("admin-0", { ttlMs: 1 });
    assert.equal((await gateway.fetch(root, revoked)).status, 200);
    await admin.users.revokeToken(revoked.id);
    await assertProblem(gateway.fetch(me, revoked), 401, "Unauthenticated");
    await assertProblem(gateway.fetch(root, revoked), 401, "Unauthenticated");
    const forged = gateway.adminToken.replace(/[^.]+$/, revoked.token.split(".")[2]!);
    for (const token of ["", "junk", forged]) {
      await assertProblem(gateway.fetch(me, { token }), 401, "Unauthenticated");
    }
    for (const each of [revoked, expired]) {
      await eventually("a refusal", async () => (await gateway.fetch(me, each)).status === 401);
    }
  });

  it("refuses a cached download right after a chmod or a revocation", async () => {
    const { gateway, admin } = parts;
    const { token } = (await configOfUser(parts.cluster, { uid: 15_002 })).security;
    for (const method of ["GET", "HEAD"]) {
      const url = `/api/v1/files/content?path=/${method}`;
      const statusFor = async (token?: string) =>
        (await gateway.fetch(url, { method, token })).status;
      await gateway.fetch(url, { method: "PUT", body: "secret" });
      assert.equal(await statusFor(token), 200);
      const chmod = { method: "PATCH", json: { mode: "0600" } };
      await gateway.fetch(`/api/v1/files/attributes?path=/${method}`, chmod);
      assert.equal(await statusFor(token), 403);

      const revoked = await admin.users.createToken("admin-0");
      assert.equal(await statusFor(revoked.token), 200);
      await admin.users.revokeToken(revoked.id);
      assert.equal(await statusFor(revoked.token), 401);
    }
  });

  it("needs no layout request to open a small file", async () => {
    const { gateway, admin } = parts;
    await gateway.fetch("/api/v1/files/content?path=/small", { method: "PUT", body: "abc" });
    const call = admin.masters.call.bind(admin.masters);
    const called: string[] = [];
    admin.masters.call = (method, request, options) => {
      if (["resolve", "layout"].includes(method.name)) called.push(method.name);
      return call(method, request, options);
    };
    const file = await admin.openSnapshot("/small").finally(() => (admin.masters.call = call));
    assert.equal(await file.readInto(Buffer.alloc(9), 0).finally(() => file.close()), 3);
    assert.deepEqual(called, ["resolve"]);
  });

  it("has clients that trust no cached name, which another process may have changed", async () => {
    const options = { config: parts.cluster.config, logger: silentLogger, name: "fresh" };
    const client = await WeirClient.connect({ ...options, freshNames: true });
    const call = client.masters.call.bind(client.masters);
    let lookups = 0;
    client.masters.call = (method, request, options) => {
      if (method.name === "lookup") lookups++;
      return call(method, request, options);
    };
    try {
      await client.makeNode("/named", { kind: "fifo" });
      await client.remove("/named");
      assert.equal(lookups, 1);
    } finally {
      await client.close();
    }
  });

  it("answers malformed requests with problem documents, and describes its routes", async () => {
    const { fetch } = parts.gateway;
    await assertProblem(fetch(`${root}&typo=1`), 400, "InvalidArgument");
    await assertProblem(fetch("/%ff"), 400, "InvalidArgument");
    await assertProblem(fetch("/..%2fcli%2fmain.js"), 404, "NotFound");
    await assertProblem(fetch(root, { method: "DELETE" }), 405, "NotSupported");
    const { paths } = (await (await fetch("/api/v1/openapi.json", { token: "" })).json()) as {
      paths: Record<string, object>;
    };
    assert.deepEqual(Object.keys(paths["/api/v1/files/content"]!), ["get", "head", "put"]);
  });

  it("uses TLS off loopback, and with an operator's certificate", async () => {
    const own = {
      WEIR_GATEWAY_CERT_FILE: resolve("test/support/tls/local.pem"),
      WEIR_GATEWAY_KEY_FILE: resolve("test/support/tls/local-key.pem"),
    };
    const { secureContext, checkServerIdentity } = clientTlsOptions(
      parts.cluster.credentials()!,
      "gateway",
    );
    for (const [environment, connect] of [
      [{ WEIR_GATEWAY_HOST: "0.0.0.0" }, { secureContext, checkServerIdentity }],
      [own, { ca: await readFile("test/support/tls/authority.pem") }],
    ] as const) {
      await withAnother(environment, async ({ url }) => {
        const address = `127.0.0.1:${new URL(url).port}${me}`;
        const dispatcher = new Agent({ connect });
        assert.equal((await request(`https://${address}`, { dispatcher })).statusCode, 401);
        await assert.rejects(request(`http://${address}`));
      });
    }
  });

  it("finishes a running upload before it stops", () =>
    withAnother({ WEIR_GATEWAY_SHUTDOWN_TIMEOUT_MS: "600000" }, async (gateway) => {
      const { body, response } = await beginUpload({ ...parts, gateway }, "/last");
      const stopped = gateway.process.stop();
      await eventually("the stop", async () => (await gateway.process.log()).includes("stopping"));
      body.end("end");
      assert.equal((await response).status, 201);
      assert.equal(await stopped, 0);
    }));

  it("aborts a stalled upload", () =>
    withAnother({ WEIR_GATEWAY_IDLE_TIMEOUT_MS: "1500" }, async (gateway) => {
      await assert.rejects((await beginUpload({ ...parts, gateway }, "/stalled")).response);
      assert.equal(await parts.admin.exists("/stalled"), false);
    }));

  it("waits out an election, and serves only health information without a quorum", async () => {
    const { cluster, gateway } = parts;
    const killLeader = async () => {
      const leader = await eventually(
        "a leader",
        async () => (await viewCluster(cluster.config)).leader,
      );
      await cluster.masters.find(({ name }) => name === leader)!.kill();
    };
    const revoked = await parts.admin.users.createToken("admin-0");
    await parts.admin.users.revokeToken(revoked.id);
    await eventually("a refusal", async () => (await gateway.fetch(me, revoked)).status === 401);
    const upload = await beginUpload(parts, "/failover");
    await killLeader();
    upload.body.end("end");
    assert.equal((await upload.response).status, 201);
    await killLeader();
    const checkOutage = async ({ fetch }: TestGateway) => {
      await assertProblem(fetch(root), 503, "Unavailable");
      assert.equal(whoami.parse(await (await fetch(me)).json()).hasQuorum, false);
      assert.match(await (await fetch("/api/v1/problems")).text(), /"kind":"noQuorum"/);
      await assertProblem(fetch(me, { token: "junk" }), 401, "Unauthenticated");
    };
    await Promise.all([checkOutage(gateway), withAnother({}, checkOutage)]);
    // All of these decode to the same signature.
    const spareBit = revoked.token.replace(/.$/, (c) => String.fromCharCode(c.charCodeAt(0) + 1));
    for (const token of [revoked.token, `${revoked.token}==`, spareBit]) {
      await assertProblem(gateway.fetch(me, { token }), 401, "Unauthenticated");
    }
    for (const master of cluster.masters) await master.kill();
    await checkOutage(gateway);
    for (const master of cluster.masters) master.start();
    await eventually("the quorum", async () => (await gateway.fetch(root)).ok);
  });

  describePool(parts);
});

describe("an insecure gateway", () => {
  const parts = useGatewayCluster({ overrides: { security: { insecure: true } } });

  it("needs no token, but refuses other sites and rebound host names", async () => {
    const { url } = parts.gateway;
    for (const [headers, status] of [
      [{}, 200],
      [{ origin: url, "sec-fetch-site": "same-origin" }, 200],
      [{ origin: "http://evil.example" }, 403],
      [{ origin: "null" }, 403],
      [{ "sec-fetch-site": "same-site" }, 403],
      [{ host: "evil.example", origin: "http://evil.example" }, 403],
    ] as const) {
      const options = { method: "POST", body: "x", headers };
      assert.equal(
        (await request(`${url}/api/v1/files/append?path=/a`, options)).statusCode,
        status,
      );
    }
  });
});
