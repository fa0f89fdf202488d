/** A gateway of two processes, over TLS. The tests build on each other. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readdirSync, readFileSync, readlinkSync } from "node:fs";
import type { IncomingMessage } from "node:http";
import { Agent, request } from "node:https";
import { resolve } from "node:path";
import { text } from "node:stream/consumers";
import { identify, signalProcess } from "../../../src/lib/os/process-identity.ts";
import { eventually } from "../../support/eventually.ts";
import { servingChild, startGateway, type TestGateway } from "../../support/gateway.ts";
import type { useGatewayCluster } from "./gateway-cluster.ts";

const me = "/api/v1/whoami";
const content = "/api/v1/files/content?path=";
/** Spans several chunks of a download, and ends within a TLS write. */
const data = randomBytes(700_000).toString("hex");
const environment = {
  WEIR_GATEWAY_MIN_PROCESSES: "2",
  WEIR_GATEWAY_PROCESSES: "2",
  WEIR_GATEWAY_MAX_REQUESTS_PER_USER: "3",
  WEIR_GATEWAY_SHUTDOWN_TIMEOUT_MS: "600000",
  WEIR_GATEWAY_CERT_FILE: resolve("test/support/tls/local.pem"),
  WEIR_GATEWAY_KEY_FILE: resolve("test/support/tls/local-key.pem"),
};

export function describePool(parts: ReturnType<typeof useGatewayCluster>): void {
  describe("with two processes", () => {
    let gateway: TestGateway;
    let child: number;
    let revokedToken: string;
    const ca = readFileSync("test/support/tls/authority.pem");
    const agents: Agent[] = [];

    function connection(): Agent {
      agents.push(new Agent({ ca, keepAlive: true, maxSockets: 1 }));
      return agents.at(-1)!;
    }

    function begin(
      agent: Agent,
      path: string,
      { method = "GET", token = gateway.adminToken } = {},
    ) {
      const headers = { authorization: `Bearer ${token}` };
      const sent = request(gateway.url + path, { agent, method, headers });
      sent.on("error", () => undefined);
      const end = async (body?: string) => {
        const [response] = (await once(sent.end(body), "response")) as [IncomingMessage];
        const isChild = holdsConnection(child, response.socket.localPort);
        const isKept = response.headers.connection === "keep-alive";
        return { status: response.statusCode, isChild, isKept, body: await text(response) };
      };
      return { sent, end };
    }

    /** Returns a new connection to the given process. */
    const to = (wanted: "primary" | "child") =>
      eventually(`a connection to the ${wanted}`, async () => {
        // Enough at once to reach the process that has more connections.
        const tried = Array.from({ length: 4 }, connection);
        const answers = await Promise.all(tried.map((each) => begin(each, "/livez").end()));
        const found =
          tried[answers.findIndex((each) => each.isKept && each.isChild === (wanted === "child"))];
        for (const each of tried) if (each !== found) each.destroy();
        return found;
      });

    async function metric(agent: Agent, name: string): Promise<number> {
      const lines = (await begin(agent, "/metrics").end()).body.split("\n");
      return Number(lines.find((line) => line.startsWith(`${name} `))?.slice(name.length));
    }
    const created = 'weir_http_responses_total{code="201"}';

    before(async () => {
      const { adminToken } = parts.gateway;
      gateway = await startGateway(parts.cluster, { name: "pool", environment, adminToken });
      child = await servingChild(gateway.process, 1);
    });
    afterEach(() => agents.splice(0).forEach((each) => each.destroy()));
    after(() => gateway.stop());

    it("shows each process the other's writes, and sums their metrics", async () => {
      const both = [await to("primary"), await to("child")];
      for (const [index, writer] of both.entries()) {
        const put = await begin(writer, `${content}/pool-${index}`, { method: "PUT" }).end(data);
        assert.equal(put.status, 201);
        assert.equal((await begin(both[1 - index]!, `${content}/pool-${index}`).end()).body, data);
      }
      for (const each of both) {
        assert.equal(await metric(each, created), 2);
        assert.equal(await metric(each, "weir_gateway_processes"), 2);
        assert.equal(await metric(each, "weir_ready"), 1);
      }
    });

    it("registers once, with one log and one log level", async () => {
      const { processes } = parts.admin;
      const own = (await processes.list()).filter(({ address }) => address === gateway.url);
      assert.equal(own.length, 1);
      await processes.setLogLevel(own[0]!.id, "debug");
      await eventually("a line of the child", async () => {
        const { records } = await processes.logs(own[0]!.id);
        return records.filter(({ message }) => message === "log level changed").length === 2;
      });
    });

    it("limits a user's requests over all processes", async () => {
      for (const where of ["child", "primary", "child"] as const) {
        begin(await to(where), `${content}/open`, { method: "PUT" }).sent.write("a");
      }
      for (const where of ["child", "primary"] as const) {
        await eventually(
          "a refusal",
          async () => (await begin(await to(where), me).end()).status === 429,
        );
      }
    });

    it("replaces a crashed child, and moves existing connections to it without a failure", async () => {
      const revoked = await parts.admin.users.createToken("admin-0");
      await parts.admin.users.revokeToken(revoked.id);
      assert.equal((await begin(await to("child"), me, revoked).end()).status, 401);
      revokedToken = revoked.token;
      // A scrape passes through the channel that has carried the refusal.
      assert.equal(await metric(await to("child"), created), 2);
      process.kill(child, "SIGKILL");
      await eventually("the crash", async () =>
        (await gateway.process.log()).includes("process failed"),
      );
      const readers = Array.from({ length: 4 }, connection);
      const round = () => Promise.all(readers.map((each) => begin(each, "/readyz").end()));
      const rounds = [round()];
      child = await servingChild(gateway.process, 2);
      await eventually(
        "an even spread",
        async () => {
          rounds.push(round());
          return (await rounds.at(-1)!).filter(({ isChild }) => isChild).length === 2;
        },
        60_000,
        10,
      );
      for (const { status } of (await Promise.all(rounds)).flat()) assert.equal(status, 200);
      const [reader] = readers as [Agent];
      assert.equal((await begin(reader, `${content}/pool-1`).end()).body, data);
      assert.equal(await metric(reader, created), 2);
      assert.equal(await metric(reader, "weir_gateway_process_failures_total"), 1);
    });

    it("refuses a token without a quorum if any process has seen it revoked", async () => {
      for (const master of parts.cluster.masters) master.pause();
      try {
        for (const where of ["child", "primary"] as const) {
          assert.equal(
            (await begin(await to(where), me, { token: revokedToken }).end()).status,
            401,
          );
        }
      } finally {
        for (const master of parts.cluster.masters) master.resume();
      }
    });

    it("finishes a child's upload before it stops", async () => {
      const { sent, end } = begin(await to("child"), `${content}/pool-last`, { method: "PUT" });
      sent.setHeader("expect", "100-continue").flushHeaders();
      await once(sent, "continue");
      const stopped = gateway.process.stop();
      await eventually("the stop", async () => (await gateway.process.log()).includes("stopping"));
      assert.equal((await end("end")).status, 201);
      assert.equal(await stopped, 0);
      assert.deepEqual(descriptorsOf(child), []);
    });

    it("leaves no child behind when it is killed", async () => {
      gateway.process.start();
      child = await servingChild(gateway.process, 1);
      await gateway.stop();
      await eventually("the child's end", () => descriptorsOf(child).length === 0);
    });

    it("leaves no hung child behind when it stops", async () => {
      await gateway.stop();
      gateway = await startGateway(parts.cluster, {
        name: "hung-pool",
        environment: { ...environment, WEIR_GATEWAY_SHUTDOWN_TIMEOUT_MS: "1" },
        adminToken: "",
      });
      child = await servingChild(gateway.process, 1);
      const identity = identify(child)!;
      signalProcess(identity, "SIGSTOP");
      try {
        assert.equal(await gateway.process.stop(), 0);
        await eventually("the child's end", () => descriptorsOf(child).length === 0);
      } finally {
        signalProcess(identity, "SIGKILL");
      }
    });
  });
}

/** Returns whether a process has the server's end of the connection from a local port. */
function holdsConnection(pid: number, clientPort = 0): boolean {
  const port = `:${clientPort.toString(16).toUpperCase().padStart(4, "0")}`;
  const descriptors = descriptorsOf(pid);
  return readFileSync("/proc/net/tcp", "latin1")
    .split("\n")
    .map((line) => line.trim().split(/ +/))
    .some((row) => row[2]?.endsWith(port) === true && descriptors.includes(`socket:[${row[9]}]`));
}

function descriptorsOf(pid: number): string[] {
  const unlessGone = (read: () => string[]) => {
    try {
      return read();
    } catch {
      return [];
    }
  };
  return unlessGone(() => readdirSync(`/proc/${pid}/fd`)).flatMap((fd) =>
    unlessGone(() => [readlinkSync(`/proc/${pid}/fd/${fd}`)]),
  );
}
