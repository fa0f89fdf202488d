import assert from "node:assert/strict";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import type { IncomingMessage } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { loadConfig } from "../../src/lib/config/config.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { mayScrape } from "../../src/metrics/scrape-access.ts";
import { type ServedMonitor, serveMonitor } from "../../src/metrics/server.ts";
import { ensureCredentials } from "../../src/security/tls/authority.ts";
import { freePorts } from "../support/free-ports.ts";

describe("metrics server", () => {
  const started: ServedMonitor[] = [];
  let certsDir: string;

  async function serve(metrics: object = {}, security: object = {}): Promise<ServedMonitor> {
    const flags = { metrics: { mountPort: 0, ...metrics }, security: { certsDir, ...security } };
    const config = loadConfig({ flags });
    started.push(await serveMonitor({ role: "mount", config, logger: silentLogger }));
    return started.at(-1)!;
  }

  async function get({ url }: ServedMonitor, path: string, init?: RequestInit): Promise<string> {
    const response = await fetch(`http://127.0.0.1:${new URL(url!).port}${path}`, init);
    return `${response.status} ${(await response.text()).trim()}`;
  }

  before(async () => {
    certsDir = await mkdtemp(join(tmpdir(), "weir-metrics-"));
    await ensureCredentials(certsDir, "weir");
  });

  after(async () => {
    for (const monitor of started) monitor.close();
    await rm(certsDir, { recursive: true });
  });

  it("is live from the start, and says why it is not ready", async () => {
    const monitor = await serve();
    assert.equal(await get(monitor, "/livez"), "200 ok");
    assert.equal(await get(monitor, "/readyz"), "503 not ready: starting");
    monitor.whyNotReady = () => undefined;
    assert.equal(await get(monitor, "/readyz?verbose"), "200 ok");
    monitor.isStopping = true;
    assert.equal(await get(monitor, "/readyz"), "503 not ready: stopping");
    assert.equal(await get(monitor, "/livez"), "200 ok");
    assert.match(await get(monitor, "/%"), /^404/);
    assert.match(await get(monitor, "/livez", { method: "POST" }), /^405/);
  });

  it("keeps the health checks when metrics are off", async () => {
    const monitor = await serve({ enabled: false });
    assert.equal(await get(monitor, "/livez"), "200 ok");
    assert.match(await get(monitor, "/metrics"), /^404 .*metrics.enabled/);
  });

  it("uses a free port while its own is taken, and can move back", async () => {
    const [mountPort] = await freePorts(1);
    const [first, second] = [await serve({ mountPort }), await serve({ mountPort })];
    assert.notEqual(second.url, first.url);
    first.close();
    await second.listen();
    assert.equal(second.url, `http://127.0.0.1:${mountPort!}`);
    assert.equal(await get(second, "/livez"), "200 ok");
  });

  it("requires the current token for metrics, but not for health checks", async () => {
    const tokenFile = join(certsDir, "scrape-token");
    const bearer = (letter: string) => ({
      headers: { authorization: `Bearer ${letter.repeat(32)}` },
    });
    await assert.rejects(serve({ tokenFile }), { code: "ConfigInvalid" });
    await writeFile(tokenFile, `${"a".repeat(32)}\n`);
    const monitor = await serve({ tokenFile });
    assert.equal(await get(monitor, "/livez"), "200 ok");
    assert.match(await get(monitor, "/metrics"), /^401/);
    assert.match(await get(monitor, "/metrics", bearer("a")), /^200/);
    await writeFile(tokenFile, "b".repeat(32));
    assert.match(await get(monitor, "/metrics", bearer("a")), /^401/);
    assert.match(await get(monitor, "/metrics", bearer("b")), /^200/);
    await writeFile(tokenFile, "");
    assert.match(await get(monitor, "/metrics"), /^500/);
  });

  it("lets only loopback peers scrape without a token", () => {
    const isAllowed = (remoteAddress: string | undefined) =>
      mayScrape(loadConfig({}), { headers: {}, socket: { remoteAddress } } as IncomingMessage);
    assert(["127.0.0.1", "::1", "::ffff:127.0.0.1"].every(isAllowed));
    assert(!["10.0.0.1", "::ffff:10.127.0.1", "fe80::1", undefined].some(isAllowed));
  });

  it("offers TLS on other addresses, and still answers local probes without it", async () => {
    const monitor = await serve({ host: "0.0.0.0" });
    assert.match(monitor.url!, /^https:/);
    assert.equal(await get(monitor, "/livez"), "200 ok");
  });

  it("stays on loopback if it has no certificate", async () => {
    const monitor = await serve({ host: "0.0.0.0" }, { token: "a user's token" });
    assert.match(monitor.url!, /^http:\/\/127.0.0.1:/);
  });

  it("names the setting if the address is not this host's", async () => {
    await assert.rejects(serve({ host: "192.0.2.1" }), /metrics\.host/);
  });
});
