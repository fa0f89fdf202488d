/**
 * Starts a cluster and runs schemathesis against it as an admin: `run.ts PYTHON DIRECTORY`.
 * `FUZZ_SEED`, `FUZZ_RUNS` (per operation) and `FUZZ_PATHS` (a pattern) change the input.
 *
 * Generated requests cannot do harm: the network namespace has only loopback, mounts are confined
 * to DIRECTORY, and the only program that jobs may run is `echo`.
 */
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdir } from "node:fs/promises";
import { networkInterfaces } from "node:os";
import { join, resolve } from "node:path";
import { startGateway } from "../../support/gateway.ts";
import { LocalCluster } from "../../support/local-cluster.ts";

const [python, directory] = process.argv.slice(2) as [string, string];
const { FUZZ_SEED = "1", FUZZ_RUNS = "15", FUZZ_PATHS = "." } = process.env;
const checks = [
  "not_a_server_error",
  "status_code_conformance",
  "content_type_conformance",
  "response_headers_conformance",
  "response_schema_conformance",
];

assert.deepEqual(Object.keys(networkInterfaces()), [], "expected a new network namespace");
execFileSync("ip", ["link", "set", "lo", "up"]);
const ufs = join(directory, "ufs");
for (const name of ["hot", "cold", "spare"]) await mkdir(join(ufs, name), { recursive: true });
const worker = { localRoots: [ufs], jobPrograms: ["/usr/bin/echo"] };
const overrides = { worker, master: { writebackDelayMs: 0 } };
const cluster = await LocalCluster.start({ directory, masters: 1, overrides });
const gateway = await startGateway(cluster);
const fuzzer = spawn(
  python,
  [
    ...["-m", "schemathesis.cli", "run", `${gateway.url}/api/v1/openapi.json`],
    ...["--header", `Authorization: Bearer ${gateway.adminToken}`, "--checks", checks.join(",")],
    ...["--seed", FUZZ_SEED, "--max-examples", FUZZ_RUNS, "--include-path-regex", FUZZ_PATHS],
    ...["--request-timeout", "60", "--generation-database", "none", "--no-shrink"],
    ...["--suppress-health-check", "all", "--continue-on-failure"],
  ],
  {
    cwd: directory,
    stdio: "inherit",
    env: {
      SCHEMATHESIS_HOOKS: resolve("test/gateway/schemathesis/hooks.py"),
      PYTHONDONTWRITEBYTECODE: "1",
      WEIR_URL: gateway.url,
      WEIR_TOKEN: gateway.adminToken,
      WEIR_UFS: ufs,
    },
  },
);
const [status] = (await once(fuzzer, "exit")) as [number | null];
for (const each of [gateway.process, ...cluster.masters, ...cluster.workers]) {
  const log = await each.log();
  assert.ok(each.running, `${each.name} crashed:\n${log.slice(-4000)}`);
  const errors = log.split("\n").filter((line) => line.includes('"request failed"'));
  for (const line of errors.slice(0, 10)) process.stderr.write(`${line}\n`);
}
await gateway.stop();
await cluster.close();
process.exit(status ?? 1);
