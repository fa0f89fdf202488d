/** Tests that a hostile container or worker cannot make a privileged mount read other files. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ContainerTier } from "../../../src/client/short-circuit/container-tier.ts";

const pem = (body: string, label = "CERTIFICATE") =>
  `-----BEGIN ${label}-----\n${body}\n-----END ${label}-----\n`;
const denied = { code: "PermissionDenied" };

describe("ContainerTier", () => {
  let home: string;
  let caHistory: Set<string>;
  let tier: ContainerTier;
  const at = (name: string) => join(home, "tier", name);

  beforeEach(async () => {
    home = await fs.mkdtemp(join(tmpdir(), "weir-container-tier-"));
    await fs.mkdir(at("block-files"), { recursive: true, mode: 0o700 });
    await fs.writeFile(at(".weir-tmp-trust"), `prod\n${pem("old")}${pem("new")}`);
    await fs.writeFile(at("nonce"), "random");
    await fs.writeFile(at("block-files/1.2"), "data");
    await fs.writeFile(join(home, "secret"), "secret");
    caHistory = new Set([pem("old"), pem("new") + pem("old")]);
    tier = new ContainerTier(at("."), { clusterName: "prod", caHistory });
  });
  afterEach(() => fs.rm(home, { recursive: true }));

  it("ignores a trust file with a name that users can create in a local UFS", async () => {
    await fs.rename(at(".weir-tmp-trust"), at("trust"));
    const trust = { clusterName: "prod", caHistory: new Set([pem("new")]) };
    await assert.rejects(new ContainerTier(at("."), trust).nonce(), { code: "ENOENT" });
  });

  it("opens its own cluster's files, for reading only", async () => {
    assert.equal(await tier.nonce(), "random");
    const file = await tier.openBlockFile("1.2");
    assert.equal(await file.readFile("utf8"), "data");
    await assert.rejects(file.write("x"), { code: "EBADF" });
    await file.close();
  });

  for (const label of ["CERTIFICATE", "TRUSTED CERTIFICATE", "X509 CERTIFICATE"]) {
    it(`refuses once the mount has also trusted a foreign ${label}`, async () => {
      await tier.nonce();
      caHistory.add(pem("old") + pem("forged", label)).add(pem("new"));
      assert.equal(tier.isTrusted, false);
      await assert.rejects(tier.nonce(), denied);
      await assert.rejects(tier.openBlockFile("1.2"), denied);
    });
  }

  it("refuses a directory that has become another cluster's", async () => {
    await tier.nonce();
    await fs.writeFile(at(".weir-tmp-trust"), `prod-2\n${pem("old")}${pem("new")}`);
    await assert.rejects(tier.openBlockFile("1.2"), denied);
  });

  it("refuses a directory in which others could have planted the trust file", async () => {
    await fs.chmod(at("."), 0o1777);
    await assert.rejects(tier.nonce(), denied);
  });

  it("follows no link, and opens no special file", async () => {
    await fs.symlink(join(home, "secret"), at("block-files/link"));
    execFileSync("mkfifo", [at("block-files/fifo")]);
    for (const name of ["link", "fifo", "..", "../../secret"]) {
      await assert.rejects(tier.openBlockFile(name), denied, name);
    }
    await fs.rm(at("block-files"), { recursive: true });
    await fs.symlink(home, at("block-files"));
    await assert.rejects(tier.openBlockFile("secret"), denied);
  });
});
