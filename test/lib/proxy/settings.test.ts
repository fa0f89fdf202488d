import assert from "node:assert/strict";
import { proxyChooserOf } from "../../../src/lib/proxy/settings.ts";

describe("the proxy variables", () => {
  const proxyOf = (host: string, env: Record<string, string>, scheme = "https") =>
    proxyChooserOf({ HTTPS_PROXY: "proxy:3128", ...env })!(new URL(`${scheme}://${host}`));

  for (const [list, direct, proxied] of [
    ["", "localhost 127.0.0.2 [::1] 169.254.170.2 [fd00:ec2::254] metadata.google.internal.", "a"],
    ["Corp.com", "corp.com a.b.corp.com corp.com.", "mycorp.com corp.com.org"],
    [".svc, *.cluster.local,,", "minio.ns.svc:9000 a.cluster.local", "svc.com"],
    ["10.96.0.0/12 fd00::/8", "10.111.0.1 [fd12::1]:9000", "10.112.0.1 [fe00::1] 10.96.0.1.io"],
    ["10.0.0.1,fd00:0::1", "10.0.0.1:80 [fd00::1]", "110.0.0.1 [fd00::2]"],
    ["a:443,10.0.0.1:90,[fd00::1]:90", "a 10.0.0.1:90 [fd00::1]:90", "a:90 10.0.0.1 [fd00::1]"],
    ["10.0.0.0/99,<local>,.,0.1,a", "a", "10.0.0.1 b"],
    ["a,*", "b 10.0.0.1", ""],
  ] as const) {
    it(`bypass the proxy for ${direct} with NO_PROXY="${list}"`, () => {
      const hosts = `${direct} ${proxied}`.trim().split(" ");
      for (const name of ["NO_PROXY", "no_proxy"]) {
        assert.equal(hosts.filter((host) => !proxyOf(host, { [name]: list })).join(" "), direct);
      }
    });
  }

  it("bypass the proxy for a metadata service at another address", () => {
    assert.equal(proxyOf("10.0.0.1:81", { IDENTITY_ENDPOINT: "https://10.0.0.1:81/t" }), undefined);
  });

  it("apply to one scheme each, and prefer lower case unless it is empty", () => {
    assert.equal(proxyOf("a", {}, "http"), undefined);
    assert.equal(proxyOf("a", { https_proxy: "" })?.url?.host, "proxy:3128");
    assert.equal(proxyOf("a", { https_proxy: "https://lower/" })?.url?.host, "lower");
  });

  it("never take a part of a password for the proxy's address", () => {
    for (const HTTPS_PROXY of ["http://me:12/3@proxy", "http://me:a#b@proxy", "socks5://proxy"]) {
      assert.equal(proxyOf("a", { HTTPS_PROXY })!.url, undefined);
    }
  });
});
