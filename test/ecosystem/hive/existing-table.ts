/**
 * Creates a Hive table with plain S3A, then starts Weir and follows the guide. Run it with
 * scripts/in-namespaces.sh, which also ends every process: Hive 2.3's metastore listens on all
 * interfaces, without authentication.
 */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { hostname, networkInterfaces } from "node:os";
import { join } from "node:path";
import { startGateway } from "../../support/gateway.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import { GuideShell } from "../guide-shell.ts";
import { clientOf, s3aProperties } from "./setup.ts";

assert.deepEqual(Object.keys(networkInterfaces()), ["lo"], "expected a private network");
const directory = process.argv[2]!;
const cwd = join(directory, "guide");
mkdirSync(cwd);
writeFileSync(join(cwd, "hosts"), `127.0.0.1 localhost ${hostname()}\n`);
const jvmOptions = `-Djdk.net.hosts.file=${cwd}/hosts -Djava.io.tmpdir=${cwd}`;
process.env["JAVA_TOOL_OPTIONS"] = `${process.env["JAVA_TOOL_OPTIONS"] ?? ""} ${jvmOptions}`;

const store = await s3Server(directory);
const s3 = clientOf(store);
await s3.createBucket({ Bucket: "lake" });
const tap = await S3Tap.start(store.endpoint);
const hadoop = s3aProperties({ ...store, endpoint: tap.endpoint }, directory);

// The metastore never learns of Weir. It creates and lists partitions directly in the bucket.
const metastore = [
  ...s3aProperties(store, directory),
  `log4j.configurationFile=${process.env["SPARK_CONF_DIR"]!}/log4j2.properties`,
  "datanucleus.schema.autoCreateAll=true",
  "hive.metastore.schema.verification=false",
  `hive.metastore.warehouse.dir=${cwd}/warehouse`,
  "javax.jdo.option.ConnectionURL=jdbc:derby:memory:metastore;create=true",
].flatMap((property) => ["--hiveconf", property]);
const server = ["org.apache.hadoop.hive.metastore.HiveMetaStore", "-p", "9083", ...metastore];
spawn("spark-class", server, { cwd, stdio: "inherit" }).on("exit", () => {
  assert.fail("The metastore has ended");
});

const spark = [
  ...hadoop,
  "hive.metastore.uris=thrift://127.0.0.1:9083",
  "hive.metastore.connect.retries=300",
  "hive.exec.dynamic.partition.mode=nonstrict",
  `hive.exec.scratchdir=${cwd}/scratch`,
].map((property) => `spark.hadoop.${property}\n`);
writeFileSync(join(cwd, "spark.conf"), `${spark.join("")}spark.sql.shuffle.partitions=1\n`);
const sql = `
  CREATE EXTERNAL TABLE sales (amount INT) PARTITIONED BY (year INT) STORED AS PARQUET
    LOCATION 's3a://lake/warehouse/sales';
  INSERT INTO sales VALUES (1, 2023), (2, 2023), (4, 2024)`;
const args = ["--properties-file", "spark.conf", "-e", sql];
const creation = spawn("spark-sql", args, { cwd, stdio: ["ignore", "inherit", "inherit"] });
assert.deepEqual(await once(creation, "exit"), [0, null]);
const before = await dataFiles();

const cluster = await LocalCluster.start({ directory, masters: 1, workers: 1 });
await startGateway(cluster);
const shell = new GuideShell("hadoop.md", cluster, {
  BUCKET: "lake",
  STORE_URL: tap.endpoint,
  STORE_ACCESS_KEY: store.accessKey,
  STORE_SECRET_KEY: store.secretKey,
});
await shell.follow("Existing Hive tables");
// Add statements to the guide's, which saves a start of Spark.
const more = [
  "SELECT sum(amount) FROM sales",
  "SELECT input_file_name() FROM sales",
  "DESCRIBE EXTENDED sales PARTITION (year = 2025)",
  "CREATE TABLE copy STORED AS TEXTFILE LOCATION 's3a://lake/unmounted' AS SELECT * FROM sales",
  "CREATE TABLE back STORED AS TEXTFILE LOCATION 's3a://lake/warehouse/b' AS SELECT * FROM copy",
  "SELECT concat('total ', sum(amount)) FROM back",
];
const wrapper = `"$SPARK_HOME/bin/spark-sql" "$1" "$2" "$3" "$4; ${more.join(";")}" | tee output`;
writeFileSync(join(cwd, "wrapper"), wrapper);
shell.addProgram("spark-sql", "bash -o pipefail wrapper");
tap.requests.length = 0;
await shell.follow("Querying Hive tables");

const output = await shell.run("cat output");
assert.match(output, /^total 93$/m);
assert.match(output, /^Location\s+s3a:\/\/lake\/warehouse\/sales\/year=2025\s/m);
const after = await dataFiles();
const read = new Set(output.match(/(?<=^s3a:\/\/lake\/)\S+/gm));
assert.deepEqual(read, new Set(after), "the bucket has exactly the table's files");
const kept = before.filter((key) => key.includes("year=2023"));
assert.ok(kept.length > 0 && kept.every((key) => after.includes(key)));
for (const key of kept) {
  const gets = tap.requests.filter(({ method, path }) => method === "GET" && path.endsWith(key));
  assert.equal(gets.length, 1, `four queries download "${key}" once`);
}
const direct = tap.requests
  .filter(({ headers }) => headers["user-agent"]?.includes("Hadoop"))
  .map(({ path, query }) => `${path} ${query}`);
assert.match(direct.join("\n"), /unmounted/);
assert.doesNotMatch(direct.join("\n"), /warehouse/);
process.exit(0);

/** Lists the table's nonempty objects directly in the bucket. */
async function dataFiles(): Promise<string[]> {
  const { Contents = [] } = await s3.listObjectsV2({ Bucket: "lake", Prefix: "warehouse/sales/" });
  return Contents.flatMap(({ Key, Size }) => (Size === 0 ? [] : [Key!]));
}
