/**
 * Starts a cluster on two simulated hosts and runs locality.py on it. Each host has its own network,
 * name, worker and gateway, and cannot see the other's tiers. Run it with scripts/in-namespaces.sh,
 * which also ends every process.
 */
import assert from "node:assert/strict";
import { execSync, spawnSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { join } from "node:path";
import { weir } from "../integration/support/weir-command.ts";
import { startGateway } from "../support/gateway.ts";
import { type Host, LocalCluster } from "../support/local-cluster.ts";

assert.deepEqual(Object.keys(networkInterfaces()), ["lo"], "expected a private network");
process.env["PATH"] = `${process.env["PATH"] ?? ""}:/usr/sbin:/sbin`;
const directory = process.argv[2]!;
const hub: Host = { address: "10.9.0.254", command: [] };
execSync(`ip link add hub up type bridge && ip address add ${hub.address}/24 dev hub`);

const hosts = [1, 2].map((number): Host => {
  const [name, address] = [`host-${number}`, `10.9.0.${number}`];
  execSync(`set -e
    ip netns add ${name}
    ip link add ${name} up master hub type veth peer eth0 netns ${name}
    ip -n ${name} address add ${address}/24 dev eth0
    ip -n ${name} link set eth0 up
    ip -n ${name} link set lo up`);
  const otherTiers = join(directory, `worker-${3 - number}`);
  mkdirSync(otherTiers);
  const enter = ["sh", "-c", `hostname ${name} && mount -t tmpfs hidden "$0" && exec "$@"`];
  return {
    address,
    command: ["ip", "netns", "exec", name, "unshare", "-mu", ...enter, otherTiers],
  };
});

const cluster = await LocalCluster.start({
  directory,
  masters: 1,
  overrides: { metrics: { workerPort: 19310 } },
  hostOf: (name) => (/^(worker|gateway)-/.test(name) ? hosts[Number(name.at(-1)) - 1] : hub),
});
// locality.py reads the same chunks from an array and from this data set.
const chunks = join(directory, "chunks");
mkdirSync(chunks);
for (let number = 1; number <= 128; number++)
  writeFileSync(join(chunks, `${number}`), Buffer.alloc(2 ** 19, number));
for (const args of [
  ["mount", "/chunks", `file://${chunks}`, "--immutable"],
  ["load", "/chunks"],
]) {
  const { status, stderr } = await weir(cluster.configPath, "fs", ...args);
  assert.equal(status, 0, stderr);
}
const environment = { WEIR_GATEWAY_PORT: "19999" };
const { url, adminToken } = await startGateway(cluster, { environment });
for (const name of ["gateway-1", "gateway-2"]) {
  await startGateway(cluster, { name, environment, adminToken });
}
const { status } = spawnSync(
  "python",
  ["-u", "test/python/locality.py", hub.address, JSON.stringify(hosts)],
  {
    stdio: "inherit",
    env: { ...process.env, WEIR_ENDPOINT: url, WEIR_TOKEN: adminToken, TMPDIR: directory },
  },
);
process.exit(status ?? 1);
