import assert from "node:assert/strict";
import { chmodSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { mock } from "node:test";
import { keepRenewing } from "../../../src/cli/start/certificates.ts";
import { type Config, loadConfig } from "../../../src/lib/config/config.ts";
import { replaceFile } from "../../../src/lib/os/private-files.ts";
import {
  type CertificateRequest,
  createAuthority,
  ensureCredentials,
  issueCertificate,
} from "../../../src/security/tls/authority.ts";
import { certificatesIn, dayMs, remainingMs } from "../../../src/security/tls/certificates.ts";
import { Credentials } from "../../../src/security/tls/credentials.ts";
import { eventually } from "../../support/eventually.ts";

describe("Credentials", () => {
  let config: Config;
  const path = (name: string) => join(config.security.certsDir, name);
  const read = (name: string) => readFileSync(path(name), "utf8");
  const issue = (request: Partial<CertificateRequest>, signer = read("ca.key")) =>
    issueCertificate(signer, { clusterName: "weir", role: "worker", ...request });
  const load = () => new Credentials(config, "worker");

  beforeEach(async () => {
    const directory = mkdtempSync(join(tmpdir(), "weir-certs-"));
    config = loadConfig({ flags: { "security.certsDir": directory } });
    await ensureCredentials(directory, "weir");
  });
  afterEach(() => rmSync(config.security.certsDir, { recursive: true }));

  it("reject an unusable certificate with the reason and the fix", async () => {
    const certificate = String(certificatesIn(read("worker.pem"))[0]);
    const cases: [string, RegExp][] = [
      [await issue({ role: "mount" }), /weir\/mount\/mount", expected .*worker\/NAME/],
      [await issue({ clusterName: "other" }), /other\/worker.*correct clusterName/],
      [await issue({ lifetimeMs: -5000 }), /has expired .*weir cert issue worker/],
      [await issue({}, (await createAuthority("weir")).signer), /no trusted CA .*update ca.crt/],
      [certificate, /key is missing/],
      [certificate + read("admin.pem"), /does not match/],
      [read("worker.pem").replace("MII", "AAA"), /intact PEM files/],
      ["", /no PEM certificate/],
    ];
    for (const [text, message] of cases) {
      replaceFile(path("worker.pem"), text);
      assert.throws(load, { code: "Unauthenticated", message });
    }
  });

  it("reject a key that others can read", () => {
    chmodSync(path("worker.pem"), 0o644);
    assert.throws(load, /Hint: chmod 600/);
  });

  it("reject an empty CA file instead of trusting the public CAs", () => {
    replaceFile(path("ca.crt"), "");
    const security = { ...config.security, token: "any" };
    assert.throws(() => new Credentials({ ...config, security }, "admin"), /no PEM certificate/);
  });

  it("warn once about an unusable replacement, and accept the next usable one", async () => {
    const credentials = load();
    const first = credentials.tls();
    replaceFile(path("worker.pem"), read("mount.pem"));
    const warn = mock.method(process, "emitWarning", () => undefined).mock;
    const kept = [credentials.tls(), credentials.tls()];
    warn.restore();
    assert.ok(kept.every((each) => each === first));
    assert.equal(warn.callCount(), 1);
    replaceFile(path("worker.pem"), await issue({}));
    assert.equal(credentials.tls().options.cert, read("worker.pem"));
  });

  it("are renewed while a local cluster runs, keeping the CA and the secret", async () => {
    assert.equal(await ensureCredentials(config.security.certsDir, "weir"), false);
    const kept = () => ["ca.crt", "secret", "admin.pem"].map(read);
    const before = kept();
    replaceFile(path("worker.pem"), await issue({ lifetimeMs: 100 * dayMs }));
    const timers: (() => void)[] = [];
    const clock = { after: (_: number, fire: () => void) => (timers.push(fire), () => undefined) };
    keepRenewing({ config, clock, onError: (message) => assert.fail(message) });
    timers[0]!();
    await eventually(
      "the renewal",
      () => remainingMs(certificatesIn(read("worker.pem"))[0]!) > 364 * dayMs,
    );
    assert.deepEqual(kept(), before);
    assert.equal(timers.length, 2);
  });
});
