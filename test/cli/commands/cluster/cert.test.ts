import assert from "node:assert/strict";
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { findConfig, readConfig } from "../../../../src/lib/config/find-config.ts";
import { Credentials } from "../../../../src/security/tls/credentials.ts";
import { weirIn } from "../../../integration/support/weir-command.ts";

describe("weir cert", () => {
  let cwd: string;
  const cert = (line: string) => weirIn({ cwd }, ["cert", ...line.split(" ")]);
  const read = (path: string) => readFileSync(join(cwd, path), "utf8");
  const modeOf = (...path: string[]) => (statSync(join(cwd, ...path)).mode & 0o777).toString(8);
  const files = (dir: string) =>
    readdirSync(join(cwd, dir)).map((name) => `${name} ${modeOf(dir, name)}`);

  beforeEach(async () => {
    cwd = mkdtempSync(join(tmpdir(), "weir-cert-"));
    writeFileSync(join(cwd, "weir.yaml"), "master: { rootOptions: { secretKey: hidden } }");
    await cert("init --dir ca");
  });
  afterEach(() => rmSync(cwd, { recursive: true }));

  it("gives each role only the files that it needs", async () => {
    for (const role of ["worker", "mount", "client"])
      await cert(`issue ${role} --dir ca --out ${role}`);
    assert.deepEqual(files("ca"), ["ca.crt 600", "ca.key 600", "issued 600", "secret 600"]);
    assert.deepEqual(files("worker"), ["ca.crt 600", "secret 600", "worker.pem 600"]);
    assert.deepEqual(files("mount"), ["ca.crt 600", "mount.pem 600"]);
    assert.deepEqual(files("client"), ["weir.yaml 644"]);
    assert.doesNotMatch(read("client/weir.yaml"), /hidden/);
  });

  it("writes a client's file that works alone, at the default location", async () => {
    const revoked = "a".repeat(32);
    writeFileSync(join(cwd, "ca/revoked"), `${revoked}\n`);
    assert.match((await cert("issue client --dir ca --out bob")).stderr, /need a gateway/);
    const [home, ca] = [join(cwd, "home"), read("ca/ca.crt")];
    mkdirSync(join(home, ".config"), { recursive: true });
    renameSync(join(cwd, "bob"), join(home, ".config/weir"));
    for (const name of ["ca", "weir.yaml"]) rmSync(join(cwd, name), { recursive: true });
    const place = { cwd, environment: { HOME: home } };
    const path = findConfig(place, undefined);
    const credentials = new Credentials(readConfig(place, path), "anonymous");
    assert.equal(credentials.tls().options.ca, ca);
    assert.ok(credentials.revocations.has(revoked));

    const withToken = (token: string) =>
      readFileSync(path, "utf8").replace(/("token": "\w+",)?"ca"/, `"token": "${token}","ca"`);
    writeFileSync(path, withToken("first"));
    const user = new Credentials(readConfig(place, path), "admin");
    writeFileSync(path, withToken("renewed"));
    assert.equal(user.token(), "renewed");
    const overridden = readConfig({ cwd, environment: { WEIR_TOKEN: "own" } }, path);
    assert.equal(new Credentials(overridden, "admin").token(), "own");

    writeFileSync(path, withToken("hidden").slice(0, -20));
    assert.throws(() => readConfig(place, path), /it is damaged. Hint: copy the file again/);
  });

  it("never overwrites a CA, a secret or a hand-written configuration", async () => {
    const kept = () => ["ca/ca.key", "ca/ca.crt", "ca/secret", "weir.yaml"].map(read);
    const before = kept();
    assert.match((await cert("init --dir ca")).stderr, /already has one/);
    await cert("init --dir other");
    assert.match((await cert("issue master --dir other --out ca")).stderr, /Cannot overwrite/);
    assert.match((await cert("issue client --dir ca --out .")).stderr, /Cannot overwrite/);
    assert.deepEqual(kept(), before);
  });

  it("rejects a name that would not form a valid identity", async () => {
    assert.equal((await cert("issue mount --dir ca --out x --name ../admin/x")).status, 64);
  });

  it("lists certificates, and fails if one is expiring", async () => {
    await cert("issue worker --dir ca --out host --name w-1");
    assert.equal((await cert("ls --dir host")).status, 0);
    await cert("issue mount --dir ca --out host --ttl 10min");
    const { status, stdout } = await cert("ls --dir host");
    assert.match(stdout, /^worker +w-1 +weir CA .* valid\nmount .* expiring$/m);
    assert.equal(status, 1);
  });
});
