/** Follows docs/guides/s3-api.md with the real clients, and then gives each harder work. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { useS3Cluster } from "../../integration/gateway/s3/s3-cluster.ts";
import { startGateway } from "../../support/gateway.ts";
import { GuideShell, runScript } from "../guide-shell.ts";

const packages = [
  // These builds cannot be installed together with a newer Python.
  "python=3.12",
  "awscli=2.36.47",
  "boto3=1.43.107",
  "rclone=1.73.3",
  "duckdb-cli=1.5.1",
  "duckdb-extension-httpfs=1.5.1",
  "deltalake=1.5.0",
];

describe("S3 clients", function () {
  this.timeout(600_000);
  let prefix: string;
  let shell: GuideShell;
  before(() => {
    prefix = runScript("conda.sh", "s3-clients", ...packages);
  });
  const world = useS3Cluster();

  before(async () => {
    const { cluster, gateway, key } = world;
    // Keep the developer's own settings and credentials away from the clients.
    const own = Object.keys(process.env).filter((name) => /^(AWS|RCLONE|XDG)_/.test(name));
    shell = new GuideShell("s3-api.md", cluster, {
      ...Object.fromEntries(own.map((name) => [name, undefined])),
      HOME: cluster.directory,
      PYTHONDONTWRITEBYTECODE: undefined,
      PATH: `${prefix}/bin:${process.env["PATH"]}`,
      AWS_ACCESS_KEY_ID: key.accessKeyId,
      AWS_SECRET_ACCESS_KEY: key.secretAccessKey,
      AWS_ENDPOINT_URL: gateway.s3Url,
      AWS_REGION: "us-east-1",
    });
    // conda-forge builds the extension itself, so it lacks DuckDB's signature.
    shell.addProgram("duckdb", `'${prefix}/bin/duckdb' -unsigned`);
    await shell.follow("AWS CLI");
    await shell.run(`
      mkdir -p tree/a/b 'tree/a b'
      for name in a-b a.b a0 a/b/c 'a b/c+d' '100%25' 'é日本' 'x&<y>=?#'; do
        echo "$name" >"tree/$name"
      done
      touch tree/empty
      head -c 20000000 /dev/urandom >tree/large
      find tree -type f -exec touch -d yesterday {} +`);
  });

  it("the AWS CLI synchronizes up, between buckets and down", async () => {
    const sync = "aws s3 sync --delete --page-size 3";
    await shell.run(`${sync} tree s3://lake/tree`);
    assert.equal(await shell.run(`${sync} tree s3://lake/tree`), "");
    await shell.run(`
      aws s3 mb s3://copy
      echo extra | aws s3 cp - s3://copy/old/extra
      ${sync} s3://lake/tree s3://copy
      ${sync} s3://copy back
      diff -r tree back
      aws s3 rb --force s3://copy`);
    assert.equal(await world.admin.exists("/copy"), false);
  });

  it("boto3 uploads, copies and downloads in parts", async () => {
    await shell.follow("boto3");
    await shell.run(`python -c 'import boto3; s3 = boto3.client("s3")
s3.copy({"Bucket": "lake", "Key": "numbers.txt"}, "lake", "copied.txt")
s3.download_file("lake", "copied.txt", "copied.txt")'
      cmp copied.txt data/logs/numbers.txt`);
  });

  it("rclone checks every hash, and notices a difference", async () => {
    await shell.follow("rclone");
    const check = "rclone check tree weir:lake/rclone";
    await shell.run("rclone sync --retries 1 --s3-upload-cutoff 5M tree weir:lake/rclone");
    assert.doesNotMatch(await shell.run(`${check} 2>&1`), /could not be checked/);
    await shell.run(`${check} --download; echo A0 | rclone rcat weir:lake/rclone/a0`);
    await assert.rejects(shell.run(check), /a0: md5 differ/);
    await world.admin.writeFile("/lake/rclone/a0", Buffer.from("a0\n"));
    await shell.run(check);
  });

  it("DuckDB writes and queries partitioned Parquet", () => shell.follow("DuckDB"));

  it("Delta Lake loses no commit of concurrent writers on two gateways", async () => {
    await shell.follow("Delta Lake");
    const other = await startGateway(world.cluster, { name: "gateway-2" });
    const script = join(import.meta.dirname, "delta_writers.py");
    await shell
      .run(`AWS_ALLOW_HTTP=true python '${script}' ${world.gateway.s3Url} ${other.s3Url}`)
      .finally(other.stop);
  });
});
