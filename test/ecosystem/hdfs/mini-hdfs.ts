/** Real HDFS: Hadoop's minicluster, which Maven downloads on first use. */
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { type AnnouncingServer, startServer } from "../../support/servers/announcing-server.ts";

const jvmOptions = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx1g"];
let classPath: string | undefined;

/** Starts a cluster whose superuser is `hdfs`. The address is the namenode's HTTP `HOST:PORT`. */
export function startHdfs(
  datanodes: number,
  limits: "small" | "default" = "small",
): Promise<AnnouncingServer> {
  classPath ??= resolveClassPath();
  const source = join(import.meta.dirname, "MiniHdfs.java");
  const command = ["java", ...jvmOptions, "-cp", classPath, source, String(datanodes), limits];
  return startServer(command, /WebHDFS: (\S+)\n/, { HADOOP_USER_NAME: "hdfs" });
}

function resolveClassPath(): string {
  process.stderr.write("Resolving Hadoop's minicluster with Maven …\n");
  const file = join(import.meta.dirname, "target/classpath");
  const goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath";
  execFileSync("mvn", ["--batch-mode", "--quiet", goal, `-Dmdep.outputFile=${file}`], {
    env: { MAVEN_OPTS: jvmOptions.join(" "), ...process.env },
    cwd: import.meta.dirname,
    stdio: ["ignore", 2, 2],
  });
  return readFileSync(file, "utf8");
}
