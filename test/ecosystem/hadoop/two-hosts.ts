/**
 * Starts a worker and a gateway on the host "cache" and a gateway on the host "front", and reads a
 * file with $HADOOP_FS, which is told only of the latter. Run it with scripts/in-namespaces.sh,
 * which also ends every process.
 */
import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { join } from "node:path";
import { Agent, request } from "undici";
import { issueFiles } from "../../../src/security/tls/authority.ts";
import { eventually } from "../../support/eventually.ts";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import { LocalCluster } from "../../support/local-cluster.ts";

assert.deepEqual(Object.keys(networkInterfaces()), ["lo"], "expected a private network");
process.env["PATH"] = `${process.env["PATH"] ?? ""}:/usr/sbin:/sbin`;
// The connector ignores the loopback addresses of other hosts.
const address = "10.9.0.1";
execSync(`ip address add ${address}/32 dev lo`);
const cluster = await LocalCluster.start({
  directory: process.argv[2]!,
  masters: 1,
  workers: 1,
  hostOf: (name) => ({
    address,
    command: [
      ...["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"'],
      name === "worker-1" ? "cache" : name,
    ],
  }),
});
const { certsDir } = cluster.config.security;
await issueFiles(
  { caDir: certsDir, out: certsDir },
  { clusterName: "weir", role: "gateway", hosts: [address] },
);
const scrapeToken = randomBytes(32).toString("hex");
const tokenFile = join(cluster.directory, "scrape-token");
writeFileSync(tokenFile, scrapeToken, { mode: 0o600 });
const environment = { WEIR_GATEWAY_HOST: address, WEIR_METRICS_TOKEN_FILE: tokenFile };
const cache = await startGateway(cluster, { name: "cache", environment });
const front = await startGateway(cluster, { name: "front", environment });

const caFile = join(certsDir, "ca.crt");
const dispatcher = new Agent({ connect: { ca: readFileSync(caFile) } });
async function get({ url }: TestGateway, path: string, token: string): Promise<string> {
  const headers = { authorization: `Bearer ${token}` };
  const { statusCode, body } = await request(url + path, { dispatcher, headers, reset: true });
  assert.equal(statusCode, 200);
  return body.text();
}
async function hasServedRanges(gateway: TestGateway): Promise<boolean> {
  return (await get(gateway, "/metrics", scrapeToken)).includes('"206"');
}
function hadoopFs(command: string, input?: Buffer): Buffer {
  const env = { ...process.env, WEIR_ENDPOINT: front.url, WEIR_TOKEN: front.adminToken };
  const script = `$HADOOP_FS -Dfs.weir.ca.file=${caFile} ${command}`;
  return execSync(script, { env, input, maxBuffer: Infinity });
}

await eventually("the gateway to register", async () =>
  (await get(front, "/api/v1/processes", front.adminToken)).includes(cache.url),
);
const data = randomBytes(3 * 1024 * 1024);
hadoopFs("-put - weir:///data", data);
assert.ok(hadoopFs("-cat weir:///data").equals(data));
assert.deepEqual([await hasServedRanges(cache), await hasServedRanges(front)], [true, false]);

await cache.stop();
assert.ok(hadoopFs("-cat weir:///data").equals(data));
assert.ok(await hasServedRanges(front));
process.exit(0);
