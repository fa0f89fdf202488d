import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { readFile } from "node:fs/promises";
import { hostname } from "node:os";
import { join } from "node:path";
import { ensureLocalCredentials } from "../../../src/cli/start/certificates.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { hostsIn, leadsTo, type OwnNames, urlHostOf } from "../../../src/lib/os/url-host.ts";
import { createAuthority, issueCertificate } from "../../../src/security/tls/authority.ts";
import { withTempDir } from "../../support/temp-dir.ts";

describe("the host in a server's URL", () => {
  const machine = { name: "gw", addresses: ["10.0.0.5", "fd00::5"] };

  async function hostOf(listensOn: string, hosts?: string[], own: OwnNames = machine) {
    const { signer } = await createAuthority("weir");
    const pem =
      hosts && (await issueCertificate(signer, { clusterName: "weir", role: "gateway", hosts }));
    const certificate = pem === undefined ? undefined : new X509Certificate(pem);
    return urlHostOf(listensOn, certificate, () => Promise.resolve(own));
  }

  for (const [listensOn, hosts, expected] of [
    ["0.0.0.0", ["127.0.0.1"], "127.0.0.1"],
    ["0.0.0.0", ["localhost", "10.0.0.5", "gw"], "gw"],
    ["0.0.0.0", ["localhost", "lb.example.com", "10.0.0.5"], "10.0.0.5"],
    ["0.0.0.0", ["localhost", "*.example.com", "gw.example.com"], "gw.example.com"],
    ["::", ["fd00::5"], "[fd00::5]"],
    ["10.0.0.5", ["gw", "10.0.0.5"], "10.0.0.5"],
    ["10.0.0.5", ["localhost", "gw.example.com"], "gw.example.com"],
    ["127.0.0.1", ["gw.example.com", "localhost"], "localhost"],
  ] as const) {
    it(`is ${expected} on ${listensOn}, with a certificate for ${hosts.join(" and ")}`, async () => {
      assert.equal(await hostOf(listensOn, [...hosts]), expected);
    });
  }

  it("is the machine's name only if that resolves", async () => {
    assert.equal(await hostOf("0.0.0.0"), "gw");
    assert.equal(
      await hostOf("0.0.0.0", undefined, { addresses: ["fd00::5", "10.0.0.5"] }),
      "10.0.0.5",
    );
    assert.equal(await hostOf("0.0.0.0", undefined, { addresses: [] }), "127.0.0.1");
    assert.equal(await hostOf("::1"), "[::1]");
  });

  it("is in the certificate that weir start issues, also after a change of gateway.host", () =>
    withTempDir(async (certsDir) => {
      const hostsFor = async (gateway: object) => {
        await ensureLocalCredentials(loadConfig({ flags: { security: { certsDir }, gateway } }));
        return hostsIn(new X509Certificate(await readFile(join(certsDir, "gateway.pem"))));
      };
      assert.deepEqual(await hostsFor({}), []);
      assert.deepEqual(await hostsFor({ host: "0.0.0.0" }), [hostname(), "localhost", "127.0.0.1"]);
      const behindName = { host: "10.0.0.5", publicUrl: "https://weir.example.com" };
      assert.deepEqual(await hostsFor(behindName), ["10.0.0.5", "weir.example.com"]);
    }));

  it("is in the servers' certificates of weir start once metrics.host serves other hosts", () =>
    withTempDir(async (certsDir) => {
      const hostsFor = async (metrics: object) => {
        await ensureLocalCredentials(loadConfig({ flags: { security: { certsDir }, metrics } }));
        return hostsIn(new X509Certificate(await readFile(join(certsDir, "worker.pem"))));
      };
      assert.deepEqual(await hostsFor({}), []);
      assert.deepEqual(await hostsFor({ host: "10.0.0.5", tokenFile: "/token" }), ["10.0.0.5"]);
    }));

  it("belongs to a peer only if it leads to the peer's address", async () => {
    assert.equal(await leadsTo("10.0.0.5", "::ffff:10.0.0.5:4711"), true);
    assert.equal(await leadsTo("fd00::5", "fd00::5:4711"), true);
    assert.equal(await leadsTo("localhost", "127.0.0.1:4711"), true);
    assert.equal(await leadsTo("10.0.0.5", "10.0.0.6:4711"), false);
  });
});
