import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { inspect } from "node:util";
import { type ContainerClient, ContainerSASPermissions } from "@azure/storage-blob";
import { UnsecuredJWT } from "jose";
import { hasCode } from "../../../src/lib/errors.ts";
import { openUfs, validateUri } from "../../../src/ufs/open.ts";
import { put, readWhole } from "../../contract/ufs.ts";
import { Azurite } from "../../support/servers/azurite.ts";

describe("The credentials of an Azure mount", function () {
  this.timeout(600_000);
  const uri = "az://logs";
  let directory: string;
  let azurite: Azurite;
  let container: ContainerClient;
  let address: Record<string, string>;

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), "weir-azure-"));
    const [caFile, key] = [join(directory, "cert.pem"), join(directory, "key.pem")];
    const request =
      "req -x509 -newkey rsa:2048 -nodes -subj /CN=azurite -addext subjectAltName=IP:127.0.0.1";
    execFileSync("openssl", [...request.split(" "), "-out", caFile, "-keyout", key], {
      stdio: "pipe",
    });
    azurite = await Azurite.start({ cert: caFile, key });
    container = azurite.container("logs", { tlsOptions: { ca: readFileSync(caFile) } });
    await container.create();
    address = { account: azurite.options.account, endpoint: azurite.options.endpoint, caFile };
  });
  after(async () => {
    await azurite?.close();
    rmSync(directory, { recursive: true });
  });

  async function writeWith(credentials: Record<string, string>): Promise<void> {
    const ufs = await openUfs({ uri, readOnly: false, options: { ...address, ...credentials } });
    try {
      await ufs.checkWritable!();
      await put(ufs, "a", "content");
      await ufs.rename("a", "b", { of: "file" });
      assert.equal(String(await readWhole(ufs, "b")), "content");
    } finally {
      await ufs.close();
    }
  }

  async function sas(letters: string): Promise<string> {
    const permissions = ContainerSASPermissions.parse(letters);
    const expiresOn = new Date(Date.now() + 3_600_000);
    return new URL(await container.generateSasUrl({ permissions, expiresOn })).search.slice(1);
  }

  it("can be an account key", async () => {
    await writeWith(azurite.options);
    await assert.rejects(writeWith({ accountKey: btoa("wrong") }), { code: "PermissionDenied" });
    await assert.rejects(validateUri("az://missing", { ...address, ...azurite.options }), {
      code: "NotFound",
    });
  });

  it("can be a SAS token, which errors do not reveal", async () => {
    await writeWith({ sasToken: await sas("rwdl") });
    const sasToken = await sas("rl");
    await validateUri(uri, { ...address, sasToken });
    const isDiscreet = (thrown: unknown) =>
      hasCode(thrown, "PermissionDenied", "InvalidArgument") &&
      !inspect(thrown, { depth: 9, showHidden: true }).includes("sig=");
    await assert.rejects(writeWith({ sasToken }), isDiscreet);
    await assert.rejects(validateUri(`${uri}/d?${sasToken}`, address), isDiscreet);
  });

  it("default to the managed identity of the machine", async () => {
    const resource = "https://storage.azure.com";
    const iat = Math.floor(Date.now() / 1000) - 60;
    const claims = {
      aud: resource,
      iss: "https://sts.windows.net/t/",
      iat,
      nbf: iat,
      exp: iat + 3600,
    };
    const token = {
      access_token: new UnsecuredJWT(claims).encode(),
      expires_on: claims.exp,
      resource,
    };
    const server = createServer((_, to) => to.end(JSON.stringify(token))).listen(0, "127.0.0.1");
    await once(server, "listening");
    const { env } = process;
    const IDENTITY_ENDPOINT = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    process.env = { IDENTITY_ENDPOINT, IDENTITY_HEADER: "test" };
    try {
      await writeWith({});
    } finally {
      process.env = env;
      server.close();
    }
  });

  it("are not needed for a public container", async () => {
    const options = { ...address, anonymous: "true" };
    await assert.rejects(validateUri(uri, options), { code: "PermissionDenied" });
    await container.setAccessPolicy("container");
    await validateUri(uri, options).finally(() => container.setAccessPolicy());
  });

  it("are not sent to a server with an unknown certificate", async () => {
    await assert.rejects(validateUri(uri, azurite.options), /set the option caFile/);
  });

  it("are refused if they are incomplete or contradictory", async () => {
    await assert.rejects(validateUri(uri, {}), /account is missing/);
    await assert.rejects(writeWith({ accountKey: "a", sasToken: "b" }), /only one of them/);
    await assert.rejects(writeWith({ endpoint: "http://127.0.0.1" }), /Entra ID needs TLS/);
    await assert.rejects(writeWith({ endpoint: "host" }), /endpoint is not a URL/);
  });
});
