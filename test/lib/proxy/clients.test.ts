/** Runs each HTTP client and SDK against a forward proxy. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer, type IncomingMessage, type RequestListener } from "node:http";
import { createServer as createSecureServer } from "node:https";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { Readable } from "node:stream";
import { rootCertificates } from "node:tls";
import { inspect } from "node:util";
import { connectWithToken } from "../../../src/kubernetes/client.ts";
import type { OidcConfig } from "../../../src/lib/config/oidc-config.ts";
import type { WeirError } from "../../../src/lib/errors.ts";
import { queueOption } from "../../../src/lib/s3-limits.ts";
import { Provider } from "../../../src/master/handlers/oidc/provider.ts";
import { mountRefusal } from "../../../src/ufs/errors.ts";
import { authorizerFor } from "../../../src/ufs/gcs/credentials.ts";
import { discard, HttpClient } from "../../../src/ufs/http/client.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { clientOf } from "../../../src/ufs/s3/client.ts";
import { openQueue } from "../../../src/ufs/s3/queue.ts";
import { answerAsEmptyStore, emptyStores } from "../../support/servers/empty-stores.ts";
import { useForwardProxy } from "../../support/servers/forward-proxy.ts";

describe("behind a forward proxy [slow]", function () {
  this.timeout(120_000);
  const proxy = useForwardProxy();
  let directory: string;
  let requests: IncomingMessage[];
  const token = {
    ...{ access_token: "granted", expires_in: 3600, expires_on: 2 ** 32 },
    ...{ AccessKeyId: "granted", SecretAccessKey: "b", Token: "c", Expiration: "2100-01-01" },
  };
  const answer: RequestListener = (request, response) => {
    requests.push(request);
    request.resume().on("end", () => {
      if (!/token|credentials/.test(request.url!)) {
        answerAsEmptyStore(request, response);
        return;
      }
      response.writeHead(200, { "metadata-flavor": "Google", "content-type": "application/json" });
      response.end(JSON.stringify(token));
    });
  };
  const options = { keepAliveTimeout: 120_000 };
  const servers = {
    http: createServer(options, answer),
    https: createSecureServer(options, answer),
  };
  const originOf = (scheme: keyof typeof servers, host = "store.invalid") =>
    `${scheme}://${host}:${(servers[scheme].address() as AddressInfo).port}`;
  const caFile = () => join(directory, "cert");
  const setVariables = (variables: object) => Object.assign(process.env, variables);
  const fileWith = (name: string, text: string) => {
    const path = join(directory, name);
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, text);
    return path;
  };
  const list = async (uri: string, own: Record<string, string>, times = 1) => {
    const options = uri.startsWith("webhdfs") ? own : { caFile: caFile(), ...own };
    const ufs = await openUfs({ uri, options, readOnly: true });
    try {
      for (let i = 0; i < times; i++) await ufs.list("", { limit: 0 });
    } finally {
      await ufs.close();
    }
  };
  const assertOutage = (call: Promise<unknown>, reason: RegExp) =>
    assert.rejects(call, (error: WeirError) => {
      assert.match(error.message, reason);
      assert.equal(error.code, "Unavailable");
      assert.doesNotMatch(inspect(error, { depth: 20 }), /hush|d2Vpcjp/);
      return true;
    });

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), "weir-proxy-"));
    const words =
      "req -x509 -newkey ed25519 -nodes -subj /CN=store -addext subjectAltName=DNS:store.invalid,IP:127.0.0.1 -keyout key -out cert";
    execFileSync("openssl", words.split(" "), { cwd: directory, stdio: "ignore" });
    const key = readFileSync(join(directory, "key"));
    servers.https.setSecureContext({ key, cert: readFileSync(caFile()) });
    for (const each of Object.values(servers)) await once(each.listen(0, "127.0.0.1"), "listening");
  });
  beforeEach(() => {
    requests = [];
    setVariables({ HOME: directory, AWS_EC2_METADATA_DISABLED: "true" });
  });
  after(() => {
    for (const each of Object.values(servers)) each.close().closeAllConnections();
    rmSync(directory, { recursive: true });
  });

  for (const scheme of ["https", "http"] as const) {
    for (const [kind, mountAt] of Object.entries(emptyStores)) {
      it(`${kind} over ${scheme} reuses connections, and reports a refusal as an outage`, async () => {
        await list(...mountAt(originOf(scheme)), 5);
        assert.ok(requests.length >= 5 && proxy.connections.length <= 2);
        for (const { headers } of requests) {
          assert.equal(`${scheme}://${headers.host}`, originOf(scheme));
          assert.equal(headers["proxy-authorization"], undefined);
          if (scheme === "http") assert.equal(headers["cache-control"], "no-cache");
        }
        for (const refusal of [403, 404, 407]) {
          Object.assign(proxy, { refusal, targets: [] });
          const reason = new RegExp(`${scheme}_PROXY answered ${refusal} .* store.invalid`, "i");
          await assertOutage(list(...mountAt(originOf(scheme))), reason);
          assert.ok(proxy.targets.length <= 2, proxy.targets.join());
        }
      });
    }

    it(`uploads and SQS work over ${scheme}`, async () => {
      const [uri, own] = emptyStores.s3(originOf(scheme));
      const options = { ...own, caFile: caFile() };
      const sdk = await import("@aws-sdk/client-s3");
      const client = await clientOf(sdk, options, uri);
      const put = { Bucket: "bucket", Key: "a/..//b", Body: Buffer.alloc(3 << 20) };
      for (let i = 0; i < 2; i++) await client.send(new sdk.PutObjectCommand(put));
      assert.match(requests[1]!.url!, /^\/bucket\/a\/\.\.\/\/b/);
      assert.equal(requests[1]!.headers["cache-control"], undefined);
      assert.equal(proxy.connections.length, 1);

      const http = await HttpClient.create([readFileSync(caFile(), "utf8")]);
      discard(await http.upload({ url: new URL(originOf(scheme)) }, Readable.from([put.Body]), ""));
      const queue = await openQueue(uri, { ...options, [queueOption]: `${originOf(scheme)}/1/q` });
      assert.deepEqual(await queue.receive(0, new AbortController().signal), []);
      assert.equal(requests.length, 4);
    });
  }

  const assertAllFail = (reason: RegExp, origin = originOf("https")) =>
    Promise.all(Object.values(emptyStores).map((at) => assertOutage(list(...at(origin)), reason)));

  it("every UFS names a proxy that is silent, down or invalid", async () => {
    proxy.refusal = "silent";
    await assertAllFail(/the proxy .* did not connect to store.invalid/);
    setVariables({ https_proxy: "weir:hush@127.0.0.1:1" });
    await assertAllFail(/the proxy http:..127.0.0.1:1 in https_proxy cannot be reached/);
    setVariables({ https_proxy: "", HTTPS_PROXY: "http://weir:hush#@proxy" });
    await assertAllFail(/the proxy in HTTPS_PROXY is invalid/);
  });

  it("every UFS checks the certificate against the server's name, not the proxy's", async () => {
    await assertAllFail(/it is for another host/, originOf("https", "other.invalid"));
  });

  it("every UFS contacts an exempt server directly", async () => {
    for (const at of Object.values(emptyStores)) await list(...at(originOf("https", "127.0.0.1")));
    assert.deepEqual(proxy.targets, []);
  });

  it("a mount with a caFile still trusts NODE_EXTRA_CA_CERTS", async () => {
    setVariables({ NODE_EXTRA_CA_CERTS: caFile() });
    await list(`${originOf("https")}/web`, { caFile: fileWith("other", rootCertificates[0]!) });
  });

  const listS3 = () => list("s3://bucket", { endpoint: originOf("https", "127.0.0.1") });
  const listAzure = () =>
    list("az://bucket", { account: "weir", endpoint: `${originOf("https", "127.0.0.1")}/weir` });
  const signInToGoogle = async () =>
    (await authorizerFor("https://storage.googleapis.com", {}, mountRefusal("")))("Cannot list");
  const service = "https://tokens.invalid";
  const signIns: Record<string, () => Promise<unknown>> = {
    "AWS STS": () => {
      setVariables({
        AWS_ENDPOINT_URL: service,
        AWS_ROLE_ARN: "arn:aws:iam::1:role/weir",
        AWS_WEB_IDENTITY_TOKEN_FILE: fileWith("jwt", "jwt"),
      });
      return listS3();
    },
    "AWS single sign-on": () => {
      const cached = `.aws/sso/cache/${createHash("sha1").update("u").digest("hex")}.json`;
      fileWith(cached, JSON.stringify({ accessToken: "a", expiresAt: "2100-01-01" }));
      const config =
        "[default]\nsso_start_url=u\nsso_region=us-east-1\nsso_account_id=1\nsso_role_name=r";
      setVariables({ AWS_ENDPOINT_URL: service, AWS_CONFIG_FILE: fileWith("sso", config) });
      return listS3();
    },
    "Entra ID": () => {
      setVariables({ AZURE_AUTHORITY_HOST: service, AZURE_TENANT_ID: "adfs" });
      setVariables({ AZURE_CLIENT_ID: "a", AZURE_CLIENT_SECRET: "b" });
      setVariables({ AZURE_TOKEN_CREDENTIALS: "EnvironmentCredential" });
      return listAzure();
    },
    "Google's token exchange": () => {
      const account = JSON.stringify({
        type: "external_account",
        audience: "a",
        subject_token_type: "urn:ietf:params:oauth:token-type:jwt",
        token_url: service,
        credential_source: { file: fileWith("jwt", "jwt") },
      });
      setVariables({ GOOGLE_APPLICATION_CREDENTIALS: fileWith("account.json", account) });
      return signInToGoogle();
    },
    "an OpenID provider": () => {
      const settings: Partial<OidcConfig> = { issuer: service, clientId: "weir", scopes: [] };
      return new Provider(settings as OidcConfig).beginDevice();
    },
  };
  for (const [name, signIn] of Object.entries(signIns)) {
    it(`${name} is reached through the proxy, whose refusal is not a denial`, async () => {
      proxy.refusal = 403;
      await assertOutage(signIn(), /HTTPS_PROXY answered 403 Forbidden for tokens.invalid/);
    });
  }

  it("instance metadata and the Kubernetes API are contacted directly", async () => {
    const origin = originOf("http", "127.0.0.1");
    setVariables({
      AWS_EC2_METADATA_DISABLED: "false",
      AWS_EC2_METADATA_SERVICE_ENDPOINT: origin,
      AZURE_POD_IDENTITY_AUTHORITY_HOST: origin,
      AZURE_TOKEN_CREDENTIALS: "ManagedIdentityCredential",
      GCE_METADATA_HOST: origin,
      METADATA_SERVER_DETECTION: "assume-present",
    });
    for (const call of [listS3, listAzure]) {
      await call();
      assert.match(requests.at(-1)!.headers.authorization!, /granted/);
    }
    assert.match(JSON.stringify(await signInToGoogle()), /granted/);
    const [server, ca] = [originOf("https", "127.0.0.1"), readFileSync(caFile(), "utf8")];
    await connectWithToken({ server, ca, token: "a", namespace: "a" }).version.getCode();
    assert.deepEqual(proxy.targets, []);
  });
});
