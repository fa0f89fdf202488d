/** IAM roles on Ceph's STS. Ceph does not compare external ids, so the tests check what is sent. */
import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { S3 } from "@aws-sdk/client-s3";
import { smallestPartBytes } from "../../../src/ufs/object-store/parts.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { openQueue } from "../../../src/ufs/s3/queue.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { put, readWhole } from "../../contract/ufs.ts";
import { eventually } from "../../support/eventually.ts";
import {
  guestKeys,
  hasExpired,
  isSts,
  newRole,
  recordSts,
  sessionOf,
  type TestRole,
} from "../../support/servers/ceph-roles.ts";
import { useForwardProxy } from "../../support/servers/forward-proxy.ts";
import { type S3Server, s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap, type TappedAnswer } from "../../support/servers/s3-tap.ts";

describe("a bucket that is reached through a role [needs: s3]", function () {
  this.timeout(120_000);
  // Loopback addresses bypass the proxy. It also gives each test its own environment.
  const proxy = useForwardProxy();
  let server: S3Server;
  let tap: S3Tap;
  let s3: S3;
  let Bucket: string;
  let role: TestRole;
  let calls: Record<string, string>[];
  let home: string;
  const stores: UnderFileSystem[] = [];

  before(async function () {
    this.timeout(600_000);
    server = await s3Server();
    tap = await S3Tap.start(server.endpoint);
    const credentials = { accessKeyId: server.accessKey, secretAccessKey: server.secretKey };
    s3 = new S3({
      ...{ endpoint: server.endpoint, region: "us-east-1", forcePathStyle: true, credentials },
      requestChecksumCalculation: "WHEN_REQUIRED",
    });
  });
  after(async () => {
    s3.destroy();
    await tap.close();
  });
  beforeEach(async () => {
    Bucket = `weir-${randomUUID()}`;
    await s3.createBucket({ Bucket });
    await s3.putObject({ Bucket, Key: "a", Body: Buffer.from("content") });
    role = await newRole(server, Bucket);
    calls = recordSts(tap);
    tap.requests.length = 0;
    answerSts(true);
    home = mkdtempSync(join(tmpdir(), "weir-roles-"));
    Object.assign(process.env, {
      AWS_SHARED_CREDENTIALS_FILE: join(home, "credentials"),
      AWS_CONFIG_FILE: join(home, "config"),
      AWS_EC2_METADATA_DISABLED: "true",
    });
  });
  afterEach(async () => {
    await Promise.all(stores.splice(0).map((ufs) => ufs.close()));
    const { Contents = [] } = await s3.listObjectsV2({ Bucket });
    await Promise.all(Contents.map(({ Key }) => s3.deleteObject({ Bucket, Key })));
    rmSync(home, { recursive: true });
  });

  function answerSts(answer: true | TappedAnswer): void {
    tap.beforeCall = (request) => Promise.resolve(isSts(request) ? answer : true);
  }

  async function openWith(given: Record<string, string>, isTrial = false) {
    const options = { endpoint: tap.endpoint, ...given };
    const ufs = await openUfs({ uri: `s3://${Bucket}`, readOnly: false, options, isTrial });
    stores.push(ufs);
    return ufs;
  }
  const open = (more: Record<string, string> = {}, isTrial = false) =>
    openWith({ ...guestKeys, roleArn: role.roleArn, ...more }, isTrial);
  const read = async (ufs: UnderFileSystem, buffered = false) =>
    assert.equal(String(await readWhole(ufs, "a", { buffered })), "content");
  const lastRead = () => tap.requests.findLast(({ method }) => method === "GET")!;
  const expiry = (request = lastRead()) =>
    eventually("the session to expire", () => hasExpired(server.endpoint, request), 60_000);
  const short = { roleDurationSeconds: "4" };

  it("assumes the role once for all requests, mounts and queues", async () => {
    await assert.rejects(read(await openWith(guestKeys)), { code: "PermissionDenied" });
    tap.requests.length = 0;
    const more = { externalId: "team:7f/3a", roleSessionName: "etl" };
    const mounts = [await open(more), await open(more)];
    await Promise.all(Array.from({ length: 20 }, (_, i) => read(mounts[i % 2]!, i % 4 < 2)));
    await put(mounts[0]!, "b", "new");
    const sqsQueueUrl = `${tap.endpoint}/1/queue`;
    const options = { ...guestKeys, ...more, roleArn: role.roleArn, endpoint: tap.endpoint };
    const queue = await openQueue(`s3://${Bucket}`, { ...options, sqsQueueUrl });
    // Ceph has no SQS, but the tap sees how the request is signed.
    tap.onForward = undefined;
    await queue.receive(0, AbortSignal.timeout(60_000)).catch(() => undefined);
    queue.close();
    assert.match(tap.requests.at(-1)!.headers.authorization!, /\/sqs\/aws4_request/);
    assert.deepEqual(calls, [
      {
        ...{ Action: "AssumeRole", Version: "2011-06-15", DurationSeconds: "3600" },
        ...{ RoleArn: role.roleArn, ExternalId: "team:7f/3a", RoleSessionName: "etl" },
      },
    ]);
    const sessions = new Set(tap.requests.slice(1).map(sessionOf));
    assert.ok(sessions.size === 1 && !sessions.has(undefined));
  });

  it("lends a session to no mount with another external id or source", async () => {
    await read(await open({ externalId: "one" }));
    await read(await open({ externalId: "two" }));
    assert.equal(calls.length, 2);
    const wrong = await open({ externalId: "one", secretKey: "wrong" });
    await assert.rejects(read(wrong), { code: "PermissionDenied" });
  });

  it("keeps reading and writing across an expiry", async () => {
    const ufs = await open(short);
    await read(ufs);
    const first = lastRead();
    const work = () => Promise.all([read(ufs), read(ufs, true), put(ufs, "b", "new")]);
    while (!(await hasExpired(server.endpoint, first))) await work();
    await work();
    const sessions = new Set(tap.requests.filter((each) => !isSts(each)).map(sessionOf));
    // The last renewal may not have been used yet.
    assert.ok(sessions.size >= 2 && calls.length <= sessions.size + 1, `${calls.length} calls`);
  });

  it("finishes a multipart upload whose first session has expired", async () => {
    const ufs = await open(short);
    await read(ufs);
    const content = randomBytes(3 * smallestPartBytes);
    const isPart = ({ query }: { query: string }) => query.includes("partNumber");
    async function* slowly() {
      yield content.subarray(0, -1);
      await eventually("a part", () => tap.requests.some(isPart));
      await read(ufs);
      await expiry();
      yield content.subarray(-1);
    }
    await ufs.write("large", slowly(), { size: content.length });
    assert.ok(content.equals(await readWhole(ufs, "large")));
    const parts = tap.requests.filter(isPart);
    assert.ok(new Set(parts.map(sessionOf)).size > 1);
    const uploads = parts.map(({ query }) => new URLSearchParams(query).get("uploadId"));
    assert.equal(new Set(uploads).size, 1);
  });

  it("repeats a request whose session expired on the way", async () => {
    const ufs = await open(short);
    await read(ufs);
    const first = lastRead();
    tap.beforeCall = async (request) => {
      if (sessionOf(request) === sessionOf(first)) await expiry(first);
      return true;
    };
    await Promise.all([read(ufs), read(ufs, true), ufs.stat("a"), put(ufs, "b", "new")]);
  });

  it("does not call STS for each request that the role's policy denies", async () => {
    role = await newRole(server, Bucket, ["s3:GetObject", "s3:ListBucket"]);
    const ufs = await open();
    for (let i = 0; i < 10; i++)
      await assert.rejects(put(ufs, "b", "new"), { code: "PermissionDenied" });
    assert.equal(calls.length, 2);
  });

  it("names a role that is missing or no longer trusts it, and resumes when it does", async () => {
    const refusal = (arn: string) => ({
      code: "PermissionDenied",
      message: new RegExp(`STS at ${tap.endpoint} refused the role "${arn}": .*trust policy`),
    });
    const roleArn = "arn:aws:iam:::role/missing";
    await assert.rejects((await open({ roleArn })).stat("a"), refusal(roleArn));
    await assert.rejects(open({ roleDurationSeconds: "99999" }, true), /this roleDurationSeconds/);
    const ufs = await open(short);
    await read(ufs);
    await role.trust("nobody");
    await assert.rejects(open(short, true), refusal(role.roleArn));
    await expiry();
    await assert.rejects(read(ufs), refusal(role.roleArn));
    await role.trust("guest");
    await eventually("a read", () => read(ufs).then(() => true));
  });

  it("takes a failing or throttling STS for an outage", async () => {
    const message = new RegExp(`unavailable for the role "${role.roleArn}"`);
    const stsEndpoint = "http://127.0.0.1:1";
    await assert.rejects(open({ stsEndpoint }, true), { code: "Unavailable", message });
    const body = "<ErrorResponse><Error><Code>Throttling</Code></Error></ErrorResponse>";
    answerSts({ status: 400, code: "", body });
    await assert.rejects(open({}, true), { code: "Busy", message });
  });

  it("uses the workers' credentials, and loads them again for a renewal", async () => {
    const options = { roleArn: role.roleArn, profile: "etl" };
    const store = (secret: string) =>
      writeFileSync(
        join(home, "credentials"),
        `[etl]\naws_access_key_id=${guestKeys.accessKey}\naws_secret_access_key=${secret}\n`,
      );
    await assert.rejects(openWith(options, true), {
      code: "PermissionDenied",
      message: new RegExp(`none with which to assume the role "${role.roleArn}"`),
    });
    store("outdated");
    await assert.rejects(openWith(options, true), /refused the role/);
    store(guestKeys.secretKey);
    await read(await openWith(options, true));
  });

  it("chains the role to the workers' web identity, through the proxy", async () => {
    // Ceph would need an OpenID provider, so the tap grants the guest's key for the token.
    const identity = await S3Tap.start(server.endpoint);
    const body = `<R><AssumeRoleWithWebIdentityResult><Credentials>
      <AccessKeyId>${guestKeys.accessKey}</AccessKeyId>
      <SecretAccessKey>${guestKeys.secretKey}</SecretAccessKey>
      </Credentials></AssumeRoleWithWebIdentityResult></R>`;
    identity.beforeCall = () => Promise.resolve({ status: 200, code: "", body });
    const remote = ({ endpoint }: S3Tap) => endpoint.replace("127.0.0.1", "sts.invalid");
    writeFileSync(join(home, "token"), "token");
    Object.assign(process.env, {
      AWS_WEB_IDENTITY_TOKEN_FILE: join(home, "token"),
      AWS_ROLE_ARN: "arn:aws:iam::111122223333:role/workers",
      AWS_ENDPOINT_URL_STS: remote(identity),
    });
    const options = { roleArn: role.roleArn, stsEndpoint: remote(tap), stsRegion: "eu-west-1" };
    const targets = [`${remote(identity)}/`, `${remote(tap)}/`];
    await read(await openWith(options)).finally(() => identity.close());
    assert.deepEqual(proxy.targets, targets);
    assert.match(tap.requests[0]!.headers.authorization!, /guest-key\/\d+\/eu-west-1\/sts\//);
    proxy.refusal = 403;
    await assert.rejects(openWith(options, true), {
      code: "Unavailable",
      message: new RegExp(`${role.roleArn}.*HTTP_PROXY answered 403`),
    });
  });

  it("calls the regional STS of AWS, also if the bucket has a VPC endpoint", async () => {
    proxy.refusal = 403;
    process.env["AWS_REGION"] = "ap-south-1";
    const vpc = "https://bucket.vpce-1a2b.s3.us-west-2.vpce.amazonaws.com";
    for (const [more, host] of [
      [{}, "sts.ap-south-1.amazonaws.com"],
      [{ region: "cn-north-1" }, "sts.cn-north-1.amazonaws.com.cn"],
      [{ region: "us-west-2", endpoint: vpc }, "sts.us-west-2.amazonaws.com"],
      [{ region: "us-west-2", stsRegion: "eu-west-1" }, "sts.eu-west-1.amazonaws.com"],
    ] as const) {
      const options = { ...guestKeys, roleArn: role.roleArn, ...more };
      const trial = openUfs({ uri: "s3://photos", readOnly: true, options, isTrial: true });
      await assert.rejects(trial, { code: "Unavailable" });
      assert.equal(proxy.targets.at(-1), `${host}:443`);
    }
  });
});
