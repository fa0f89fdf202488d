/** The jars and buckets of the tests in this folder. */
import { execFileSync } from "node:child_process";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { S3 } from "@aws-sdk/client-s3";
import type { S3Server } from "../../support/servers/s3-server.ts";
import { runScript } from "../guide-shell.ts";
import { sparkEnvironment } from "../spark/standalone.ts";

/** Installs Spark and hadoop-aws, and returns an environment in which `spark-class` finds both. */
export async function installSpark(directory: string) {
  const spark = await sparkEnvironment(join(directory, "spark"));
  const env = { ...process.env, ...spark };
  const list = join(directory, "classpath");
  const goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath";
  const args = ["-B", "-q", "-f", import.meta.dirname, goal, `-Dmdep.outputFile=${list}`];
  execFileSync("mvn", args, { env, stdio: "inherit" });
  return {
    ...env,
    AWS_EC2_METADATA_DISABLED: "true",
    SPARK_DIST_CLASSPATH: await readFile(list, "utf8"),
    SPARK_HOME: execFileSync("find_spark_home.py", { env, encoding: "utf8" }).trim(),
    WEIR_JAR: runScript("hadoop-jar.sh"),
  };
}

export function clientOf({ endpoint, accessKey, secretKey }: S3Server): S3 {
  const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
  return new S3({ endpoint, credentials, region: "us-east-1", forcePathStyle: true });
}

/** Returns the Hadoop properties of a job that uses the server directly, as `KEY=VALUE`. */
export function s3aProperties(store: S3Server, directory: string): string[] {
  return [
    `fs.s3a.endpoint=${store.endpoint}`,
    "fs.s3a.endpoint.region=us-east-1",
    "fs.s3a.path.style.access=true",
    // Ceph 16 rejects empty objects with the default, chunked signature.
    "fs.s3a.signing-algorithm=AWS4UnsignedPayloadSignerType",
    `fs.s3a.access.key=${store.accessKey}`,
    `fs.s3a.secret.key=${store.secretKey}`,
    "fs.s3a.aws.credentials.provider=org.apache.hadoop.fs.s3a.SimpleAWSCredentialsProvider",
    `hadoop.tmp.dir=${directory}`,
  ];
}
