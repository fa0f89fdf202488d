/** A real standalone Spark cluster on loopback addresses, from the PyPI package. */
import { execFileSync } from "node:child_process";
import { mkdir, writeFile } from "node:fs/promises";
import { homedir } from "node:os";
import { join } from "node:path";
import { eventually } from "../../support/eventually.ts";
import { freePorts } from "../../support/free-ports.ts";
import { ControlledProcess } from "../../support/local-cluster.ts";
import { jvmOptions, runScript } from "../guide-shell.ts";

type Environment = Readonly<Record<string, string>>;

export interface StandaloneSpark {
  /** Options that make `spark-submit` run a job with one executor on each host. */
  readonly submitOptions: string;
  readonly stop: () => Promise<void>;
}

/** Installs Spark if necessary. Returns an environment in which it writes to `directory`. */
export async function sparkEnvironment(directory: string): Promise<Environment> {
  process.stderr.write("The first run downloads Spark and hadoop-aws, about 1 GB.\n");
  const requirements = join(import.meta.dirname, "requirements.txt");
  await mkdir(directory);
  const logging = [
    "rootLogger = warn, console",
    "appender.console.type = Console",
    "appender.console.name = console",
    "appender.console.target = SYSTEM_ERR",
  ];
  await writeFile(join(directory, "log4j2.properties"), logging.join("\n"));
  return {
    PATH: runScript("python.sh", "-r", requirements, "printenv", "PATH"),
    JAVA_TOOL_OPTIONS: `${jvmOptions} -Dspark.ui.enabled=false`,
    MASTER: "local[2]",
    SPARK_CONF_DIR: directory,
    SPARK_LOCAL_DIRS: directory,
    SPARK_LOCAL_IP: "127.0.0.1",
  };
}

/**
 * Puts hadoop-aws and the AWS SDK in Maven's local repository, where Spark looks first, and returns
 * their jars. Unlike Spark, Maven uses configured mirrors.
 */
export function fetchHadoopAws(): string[] {
  const goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:get";
  execFileSync("mvn", ["-B", "-q", goal, "-Dartifact=org.apache.hadoop:hadoop-aws:3.5.0"]);
  return [
    "org/apache/hadoop/hadoop-aws/3.5.0/hadoop-aws-3.5.0.jar",
    "software/amazon/awssdk/bundle/2.35.4/bundle-2.35.4.jar",
    "software/amazon/s3/analyticsaccelerator/analyticsaccelerator-s3/1.3.1/analyticsaccelerator-s3-1.3.1.jar",
  ].map((jar) => join(homedir(), ".m2/repository", jar));
}

/** Starts a master, and a worker with one core on each of `hosts`. Jobs wait for all workers. */
export async function startSpark(
  directory: string,
  hosts: readonly string[],
  environment: Environment,
): Promise<StandaloneSpark> {
  const [port, uiPort] = await freePorts(2);
  const url = `spark://127.0.0.1:${port!}`;
  const daemon = (host: string, className: string, args: readonly string[], webPort = 0) =>
    new ControlledProcess({
      name: `spark-${host}`,
      command: "spark-class",
      args: [`org.apache.spark.deploy.${className}`, "--webui-port", String(webPort), ...args],
      logPath: join(directory, `spark-${host}.log`),
      environment: {
        ...environment,
        SPARK_LOCAL_IP: host,
        SPARK_LOCAL_HOSTNAME: host,
        SPARK_WORKER_DIR: join(directory, `spark-${host}`),
      },
    });
  const master = daemon("127.0.0.1", "master.Master", ["--port", String(port)], uiPort);
  const workers = hosts.map((host) => daemon(host, "worker.Worker", ["--cores", "1", url]));
  // SIGTERM lets a worker end its executors.
  const stop = async () => {
    await Promise.all([master, ...workers].map((each) => each.stop()));
  };
  master.start();
  try {
    const status = async () => (await fetch(`http://127.0.0.1:${uiPort!}/json/`)).json();
    await eventually("Spark's master to start", status, 120_000);
  } catch (cause) {
    await stop();
    throw new Error(await master.log(), { cause });
  }
  for (const worker of workers) worker.start();
  const submitOptions = [
    `--master ${url} --total-executor-cores ${hosts.length}`,
    "--conf spark.scheduler.minRegisteredResourcesRatio=1",
    "--conf spark.scheduler.maxRegisteredResourcesWaitingTime=10min",
  ].join(" ");
  return { submitOptions, stop };
}
