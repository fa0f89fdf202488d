import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { verify } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ufsOptions } from "../../../src/cli/commands/mounts/ufs-options.ts";
import { withoutCredentials } from "../../../src/rpc/protocol/credentials.ts";
import { mountRefusal } from "../../../src/ufs/errors.ts";
import { authorizerFor } from "../../../src/ufs/gcs/credentials.ts";
import { validateUri } from "../../../src/ufs/open.ts";
import { describeMountContract, describeSharedDataSet } from "../../contract/mounted-ufs.ts";
import { type FakeGcs, startFakeGcs } from "../../support/servers/fake-gcs.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";

describe("The credentials of a Google Cloud Storage mount", function () {
  this.timeout(600_000);
  const [uri, email] = ["gs://lake", "weir@test.iam.gserviceaccount.com"];
  const environment = process.env;
  let directory: string;
  let pem: string;
  let gcs: FakeGcs;
  let tap: S3Tap;
  /** The metadata server's status for tokens. With 0 it does not answer. */
  let tokenStatus = 200;
  const metadataServer = createServer(({ url }, response) => {
    const status = url!.includes("/token") ? tokenStatus : 200;
    if (status === 0) return;
    response.writeHead(status, { "metadata-flavor": "Google" });
    response.end(JSON.stringify({ access_token: "ya29.worker", expires_in: 1 }));
  });
  const optionsWith = (more: object = {}) => {
    const key = {
      type: "service_account",
      client_email: email,
      private_key: pem,
      private_key_id: "1",
    };
    const serviceAccountKey = JSON.stringify({ ...key, ...more }, null, 2);
    return { endpoint: tap.endpoint, caFile: join(directory, "cert"), serviceAccountKey };
  };

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), "weir-gcs-"));
    const words =
      "req -x509 -newkey rsa:2048 -nodes -subj /CN=gcs -addext subjectAltName=IP:127.0.0.1 -keyout key -out cert";
    execFileSync("openssl", words.split(" "), { cwd: directory, stdio: "ignore" });
    pem = readFileSync(join(directory, "key"), "utf8");
    gcs = await startFakeGcs();
    await gcs.createBucket("lake");
    tap = await S3Tap.start(gcs.options.endpoint, {
      key: pem,
      cert: readFileSync(join(directory, "cert")),
    });
    // The emulator accepts any request, so the proxy checks the token.
    tap.beforeCall = async ({ headers }) => {
      const [, signed, claims, signature] = /^Bearer (.+\.(.+))\.(.+)$/.exec(
        headers.authorization!,
      )!;
      const { iss, scope } = JSON.parse(Buffer.from(claims!, "base64url").toString()) as Record<
        string,
        string
      >;
      const isValid =
        verify("sha256", Buffer.from(signed!), pem, Buffer.from(signature!, "base64url")) &&
        iss === email &&
        scope === "https://www.googleapis.com/auth/devstorage.full_control";
      return isValid || { status: 401, code: "" };
    };
    await once(metadataServer.listen(0, "127.0.0.1"), "listening");
    const host = `127.0.0.1:${(metadataServer.address() as AddressInfo).port}`;
    process.env = {
      ...environment,
      HOME: directory,
      GCE_METADATA_IP: host,
      GOOGLE_APPLICATION_CREDENTIALS: "",
      METADATA_SERVER_DETECTION: "assume-present",
      NO_PROXY: "127.0.0.1",
    };
  });
  after(async () => {
    process.env = environment;
    metadataServer.close().closeAllConnections();
    await Promise.all([tap?.close(), gcs?.close()]);
    rmSync(directory, { recursive: true, force: true });
  });

  describe("a bucket that needs a key", () => {
    describeMountContract(() => ({ uri, options: optionsWith() }));
    describeSharedDataSet(() => ({ uri, options: optionsWith() }));
  });

  it("reports a wrong key, a missing bucket and an unknown certificate", async () => {
    await assert.rejects(validateUri(uri, optionsWith({ client_email: "x" })), {
      code: "PermissionDenied",
    });
    await assert.rejects(validateUri("gs://missing", optionsWith()), { code: "NotFound" });
    await assert.rejects(
      validateUri(uri, { endpoint: tap.endpoint, anonymous: "true" }),
      /set the option caFile/,
    );
  });

  it("refuses credentials that name a file, a program or a URL, without quoting them", async () => {
    const sources = [
      { file: "/hush" },
      { executable: { command: "/hush" } },
      { url: tap.endpoint },
    ];
    const refused = [
      ...sources.map((credential_source) =>
        optionsWith({ type: "external_account", credential_source }),
      ),
      optionsWith({ type: "impersonated_service_account" }),
      optionsWith({ private_key: "hush" }),
      ...["/hush.json", "null", ""].map((serviceAccountKey) => ({
        ...optionsWith(),
        serviceAccountKey,
      })),
    ];
    for (const options of refused) {
      await assert.rejects(validateUri(uri, options), {
        code: "InvalidArgument",
        message: /^(?!.*hush).*"service_account"/s,
      });
    }
    tap.requests.length = 0;
    await validateUri(uri, optionsWith({ token_uri: tap.endpoint, quota_project_id: "other" }));
    assert.deepEqual(
      tap.requests.map(({ headers }) => headers["x-goog-user-project"]),
      [undefined],
    );
  });

  it("sends the workers' identity only to Google, and no token without TLS", async () => {
    for (const endpoint of [
      tap.endpoint,
      "http://storage.googleapis.com",
      "https://storage.googleapis.com.invalid",
      "https://storage.googleapis.com@127.0.0.1",
      "https://storage.googleapis.com/other-bucket",
      "https://bucket.storage.googleapis.com",
    ]) {
      await assert.rejects(validateUri(uri, { endpoint }), { code: "InvalidArgument" });
    }
    await assert.rejects(
      validateUri(uri, { ...optionsWith(), endpoint: gcs.options.endpoint }),
      /needs TLS/,
    );
  });

  it("gets and renews default credentials, and tells an outage from a refusal", async () => {
    const authorize = await authorizerFor("https://storage.googleapis.com", {}, mountRefusal(uri));
    assert.deepEqual(await authorize(""), { authorization: "Bearer ya29.worker" });
    tokenStatus = 403;
    await assert.rejects(authorize(""), { code: "PermissionDenied", message: /serviceAccountKey/ });
    tokenStatus = 503;
    await assert.rejects(authorize(""), { code: "Unavailable" });
    tokenStatus = 0;
    await assert.rejects(authorize("", AbortSignal.timeout(100)), { code: "DeadlineExceeded" });
  });

  it("keeps the key off command lines and out of listings", () => {
    const context = { cwd: directory, environment: {} };
    assert.throws(() => ufsOptions(context, optionsWith(), undefined), /other users can see/);
    assert.deepEqual(Object.keys(withoutCredentials(optionsWith())), ["endpoint", "caFile"]);
  });
});
