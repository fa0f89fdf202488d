/** Follows the pages on buckets. moto stands in for AWS, and MinIO is the other S3 server. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { parseEnv } from "node:util";
import { S3 } from "@aws-sdk/client-s3";
import { SQS } from "@aws-sdk/client-sqs";
import { readme } from "../../docs/inventory.ts";
import { eventually } from "../../support/eventually.ts";
import { startServer } from "../../support/servers/announcing-server.ts";
import { condaPrefix } from "../../support/servers/conda.ts";
import { startMinio } from "../../support/servers/minio.ts";
import { testKeys } from "../../support/servers/s3-server.ts";
import { runScript } from "../guide-shell.ts";
import { copyClone, Reader } from "./reader.ts";

const { accessKey, secretKey } = testKeys;
const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
const region = "eu-west-1";

describe("The manual with buckets [needs: fuse] [needs: venv]", function () {
  this.timeout(400_000);
  const servers = new AsyncDisposableStack();
  let reader: Reader;
  let endpoint: string;
  let aws: S3;
  let minio: S3;

  function clientOf(endpoint: string): S3 {
    const client = new S3({ endpoint, credentials, region, forcePathStyle: true });
    return servers.adopt(client, () => client.destroy());
  }

  async function createBucket(Bucket: string, Key: string): Promise<void> {
    await aws.createBucket({ Bucket, CreateBucketConfiguration: { LocationConstraint: region } });
    await aws.putBucketVersioning({ Bucket, VersioningConfiguration: { Status: "Enabled" } });
    await aws.putObject({ Bucket, Key, Body: "stored" });
  }

  const lists = (name: string) =>
    eventually(
      `${name} in /photos`,
      async () => (await reader.run("ls mnt/photos")).includes(name),
      60_000,
    );

  before(async () => {
    const requirements = join(import.meta.dirname, "../notifications/requirements.txt");
    const venv = runScript("venv.sh", "moto", requirements);
    const command = [`${venv}/bin/moto_server`, "-H", "127.0.0.1", "-p", "0"];
    const moto = await startServer(command, /Running on (http:\S+)\s/);
    servers.defer(() => moto.close());
    endpoint = moto.address;
    aws = clientOf(endpoint);
    reader = new Reader({
      AWS_ENDPOINT_URL: endpoint,
      AWS_ACCESS_KEY_ID: accessKey,
      AWS_SECRET_ACCESS_KEY: secretKey,
      AWS_REGION: region,
      ...{ ACCESS_KEY: accessKey, SECRET_KEY: secretKey, NEW_KEY: secretKey },
    });
    reader.shell.addProgram("aws", `'${condaPrefix("awscli", "awscli=2.36.47")}/bin/aws'`);
    await copyClone(reader);
    await reader.start();
  });

  after(async () => {
    await reader?.close();
    await servers.disposeAsync();
  });

  it("mounts a data set, one of its generations, and a bucket as it was", async () => {
    await createBucket("training", "images/a.jpg");
    await reader.follow("guides/data-sets.md");
    assert.equal(await reader.run("cat mnt/images-v1/a.jpg; ls mnt/before"), "stored");
  });

  it("mounts a bucket with a role", async () => {
    await createBucket("partner-data", "a");
    await reader.follow("guides/mounts.md", "Roles in other accounts");
    assert.equal(await reader.run("cat mnt/partner/a"), "stored");
  });

  it("mounts a bucket of MinIO, and hears of its changes by a webhook", async () => {
    const page = "guides/notifications.md";
    const token = (await reader.follow(page, "Webhook")).trim().split("\n").at(-1)!;
    reader.standIns.set("https://gateway.example.com:19999", await reader.gatewayUrl());
    const exported = await reader.run(`TOKEN=${token}
      ${reader.code(page, "Webhook (2)")}
      env | grep ^MINIO_NOTIFY`);
    const server = await startMinio(parseEnv(exported) as Record<string, string>);
    servers.defer(() => server.close());
    minio = clientOf(server.endpoint);
    await minio.createBucket({ Bucket: "photos" });
    reader.standIns.set("https://s3.example.com", server.endpoint);
    await reader.follow("guides/mounts.md", "Options and credentials");
    // Only an event can show a change from now on.
    await reader.run("weir policy set /photos --sync-interval never; ls mnt/photos");
    await reader.run(`MINIO_URL=${server.endpoint}\n${reader.code(page, "Webhook (3)")}`);
    await minio.putObject({ Bucket: "photos", Key: "by-webhook", Body: "text" });
    await lists("by-webhook");
  });

  it("hears of changes from SQS", async () => {
    const sqs = new SQS({ endpoint, credentials, region });
    servers.defer(() => sqs.destroy());
    const { QueueUrl } = await sqs.createQueue({ QueueName: "weir" });
    reader.standIns.set("https://sqs.eu-west-1.amazonaws.com/111122223333/weir", QueueUrl!);
    await reader.follow("guides/notifications.md", "SQS");
    await minio.putBucketNotificationConfiguration({
      Bucket: "photos",
      NotificationConfiguration: {},
    });
    await minio.putObject({ Bucket: "photos", Key: "by-queue", Body: "text" });
    const s3 = { bucket: { name: "photos" }, object: { key: "by-queue" } };
    const MessageBody = JSON.stringify({ Records: [{ eventName: "ObjectCreated:Put", s3 }] });
    await sqs.sendMessage({ QueueUrl, MessageBody });
    await lists("by-queue");
  });

  it("mounts a first bucket, and writes to it before it stops", async () => {
    await createBucket("bucket", "prefix/first.txt");
    reader.standIns.set("ID=...", `ID=${accessKey}`).set("KEY=...", `KEY=${secretKey}`);
    assert.match(await reader.follow(readme), / first\.txt$/m);
    const { Body } = await aws.getObject({ Bucket: "bucket", Key: "prefix/hello.txt" });
    assert.equal(await Body!.transformToString(), "hello\n");
  });
});
