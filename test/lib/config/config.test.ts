import assert from "node:assert/strict";
import { inspect } from "node:util";
import { loadConfig } from "../../../src/lib/config/config.ts";

const load = (text: string) => loadConfig({ file: { path: "weir.yaml", text } });

describe("config", () => {
  it("reads durations and sizes with units, from the file and from variables", () => {
    const text = `
master: { syncIntervalMs: never, multipartExpiryMs: 2w }
worker: { tiers: [{ medium: MEM, directories: [/m], quotaBytes: 1.5GB }] }
client: { operationTimeoutMs: 2min }`;
    const environment = { WEIR_WORKER_BLOCK_SIZE_BYTES: "1MiB", WEIR_FUSE_KERNEL_CACHE_MS: "0.5s" };
    const { master, worker, client, fuse } = loadConfig({ file: { path: "w", text }, environment });
    assert.deepEqual(
      [master.syncIntervalMs, master.multipartExpiryMs, client.outageTimeoutMs, fuse.kernelCacheMs],
      [-1, 1_209_600_000, 120_000, 500],
    );
    assert.deepEqual([worker.tiers[0]!.quotaBytes, worker.blockSizeBytes], [1.5e9, 2 ** 20]);
    const withTick = (tick: unknown) => () => loadConfig({ flags: { "master.tickMs": tick } });
    assert.throws(withTick("5 m"), /"master.tickMs" is "5 m": expected a duration such as/);
    assert.throws(withTick(true), /"master.tickMs" is true: expected a duration such as/);
    assert.throws(withTick("2d"), /"master.tickMs" is .*<=86400000/);
  });

  it("has a default for every key", () => {
    assert.equal(loadConfig({}).masters[0]!.rpcPort, 19998);
  });

  it("lets variables override the file and flags override variables", () => {
    const file = { path: "weir.yaml", text: "worker: { heartbeatMs: 100, diskTimeoutMs: 100 }" };
    const environment = { WEIR_WORKER_HEARTBEAT_MS: "200", WEIR_WORKER_DISK_TIMEOUT_MS: "200" };
    const { worker } = loadConfig({ file, environment, flags: { "worker.heartbeatMs": 300 } });
    assert.equal(worker.heartbeatMs, 300);
    assert.equal(worker.diskTimeoutMs, 200);
  });

  it("accepts a Google Cloud Storage bucket as the root UFS", () => {
    assert.equal(load("master: { rootUri: gs://data/weir }").master.rootUri, "gs://data/weir");
  });

  it("accepts an Azure container as the root UFS", () => {
    assert.equal(load("master: { rootUri: az://data/weir }").master.rootUri, "az://data/weir");
  });

  it("names an unknown key", () => {
    assert.throws(() => load("masterz: []"), /"masterz" is not a configuration key/);
    assert.throws(() => load("master: { tikMs: 1 }"), /"master.tikMs" is not a configuration key/);
  });

  it("reports the key, the invalid value and the expected form", () => {
    assert.throws(() => load("master: { tickMs: 0 }"), /"master.tickMs" is 0: .*>=1/);
    assert.throws(() => load("master: { electionTicks: 4 }"), /"master.electionTicks" is 4: .*>=9/);
    for (const url of ["nats://", "host:4222", "nats://a b:1", "nats://u:p@host"]) {
      assert.throws(
        () => load(`worker: { nats: { url: "${url}" } }`),
        /"worker.nats.url.*expected nats:\/\/HOST:PORT/,
      );
    }
    const { nats } = load('worker: { nats: { url: "nats://[::1]:4222" } }').worker;
    assert.equal(nats.url, "nats://[::1]:4222");
    assert.throws(
      () => load("worker: { nats: { externalName: a } }"),
      /"worker.nats.url".*externalName is set/,
    );
  });

  it("validates the mapping of users", () => {
    assert.equal(load("security: { squash: root, supergroup: 4 }").security.supergroup, 4);
    assert.equal(load("security: { squash: root, superusers: [0, 7] }").security.squash, "root");
    const environment = { WEIR_SECURITY_SUPERGROUP: "27", WEIR_SECURITY_SQUASH: "all" };
    assert.equal(loadConfig({ environment }).security.supergroup, 27);
    assert.throws(() => load("security: { staticGroups: { ann: [1] } }"), /staticGroups/);
    assert.throws(() => load("security: { superusers: [4294967295] }"), /superusers/);
  });

  it("never prints a value that may be a secret", () => {
    for (const text of [
      ...["{ a: 987654 }", "[987654]", "*987654", "!987654", "|987654", '"987654'].map(
        (value) => `security:\n  token: ${value}`,
      ),
      "security: { token:987654 }",
      "security: token=987654",
      "master: { rootOptions: { secretKey: [987654] } }",
      "master: { rootOptions: { secretKey=987654 } }",
      "master: { rootOptions: { endpoint: 'http://a:987654@host' } }",
      "master: { rootUri: 's3://a:b/987654@bucket' }",
      "worker: { nats: { url: 'http://a:987654@host' } }",
    ]) {
      assert.throws(
        () => load(text),
        (error) => !inspect(error).includes("987654"),
        text,
      );
    }
  });

  it("reads a variable as text if its key takes text", () => {
    assert.equal(loadConfig({ environment: { WEIR_TOKEN: "1e3" } }).security.token, "1e3");
  });

  it("says where YAML is broken", () => {
    assert.throws(() => load("master: ["), /Cannot read "weir.yaml" as YAML/);
    assert.throws(() => load("- a\n- b"), /expected keys and values at the top level/);
  });
});
