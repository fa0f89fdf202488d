/** Runs the Java tests of clients/hadoop and the commands of its guide on real clusters. */
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { cp, mkdir, readFile, writeFile } from "node:fs/promises";
import { hostname } from "node:os";
import { join } from "node:path";
import { useGatewayCluster } from "../../integration/gateway/gateway-cluster.ts";
import { commandBlock } from "../../support/page-commands.ts";
import { withTempDir } from "../../support/temp-dir.ts";
import { configOfUser } from "../../support/users.ts";

const timeoutMs = 600_000;
// Without native access, every JVM warns when Hadoop looks for its native library.
const jvmOptions = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC --enable-native-access=ALL-UNNAMED";

describe("The Hadoop file system [needs: maven]", function () {
  this.timeout(timeoutMs);
  const parts = useGatewayCluster();
  const env: NodeJS.ProcessEnv = { ...process.env, MAVEN_OPTS: jvmOptions };
  const project = () => join(parts.cluster.directory, "connector");
  const maven = (...args: string[]) => run("mvn", "-B", "-ntp", "-f", project(), ...args);

  async function run(command: string, ...args: string[]): Promise<void> {
    const child = spawn(command, args, { env, stdio: "inherit", timeout: timeoutMs });
    const [status] = (await once(child, "exit")) as [number | null];
    assert.equal(status, 0, `${command} failed; its report is above`);
  }

  before(async () => {
    await parts.admin.setAttributes("/", { mode: 0o777 });
    env["WEIR_ENDPOINT"] = parts.gateway.url;
    env["WEIR_TOKEN"] = (await configOfUser(parts.cluster, { uid: 1000 })).security.token;
    // Build a copy, because another suite may be using the jar in the source tree.
    for (const name of ["pom.xml", "src"]) {
      await cp(join("clients/hadoop", name), join(project(), name), { recursive: true });
    }
    process.stderr.write("Building the Hadoop connector, with dependencies from Maven Central …\n");
    const list = join(project(), "classpath");
    const listDependencies = ["dependency:build-classpath", `-Dmdep.outputFile=${list}`];
    await maven("-q", "package", "-DskipTests", ...listDependencies);
    const own = ["target/weir-hadoop.jar", "src/test/resources"].map((at) => join(project(), at));
    const classpath = [...own, await readFile(list, "utf8")].join(":");
    env["HADOOP_FS"] = `java ${jvmOptions} -cp ${classpath} org.apache.hadoop.fs.FsShell`;
  });

  it("passes Hadoop's contract tests, and survives broken connections", async () => {
    await maven(
      "surefire:test",
      `-DargLine=${jvmOptions} -Djava.io.tmpdir=${project()}`,
      "-Dweir.cluster.disposable",
      `-Dweir.worker.host=${hostname()}`,
    );
    const path = join(project(), "target/surefire-reports/TEST-io.weir.hadoop.ContractTest.xml");
    const skipped = /<testcase name="([^"]*)"[^>]*>\s*<skipped(?: message="([^"]*)")?/g;
    for (const [, name, reason = ""] of (await readFile(path, "utf8")).matchAll(skipped)) {
      process.stderr.write(`Hadoop skipped ${name}: ${reason}\n`);
    }
  });

  it("runs the commands of its guide", async () => {
    const guide = commandBlock("guides/hadoop.md", "First commands");
    const commands = guide.match(/^.*hadoop fs .*/gm)!.join("\n");
    const script = commands.replaceAll("hadoop fs", "$HADOOP_FS");
    const output = execFileSync("sh", ["-ec", script], { env, encoding: "utf8" });
    assert.match(output, /weir:\/+demo\/b\.txt\none\ntwo\n$/);
  });

  it("lists, sizes and reads a data set", async () => {
    const directory = join(parts.cluster.directory, "data-set");
    await mkdir(directory);
    for (const name of "abcde") await writeFile(join(directory, name), name);
    await parts.admin.mounts.add("/set", `file://${directory}`, { immutable: true, shared: true });
    const script = `$HADOOP_FS -Dfs.weir.list.page.size=2 -cat 'weir:///set/*'
      $HADOOP_FS -count weir:///set`;
    const output = execFileSync("sh", ["-ec", script], { env, encoding: "utf8" });
    assert.match(output, /^abcde +1 +5 +5 weir:/);
  });

  it("reads over TLS from the gateway on the host that caches the data [needs: netns]", () =>
    withTempDir(async (directory) => {
      const program = ["--import=tsx", "test/ecosystem/hadoop/two-hosts.ts", directory];
      await run("sh", "scripts/in-namespaces.sh", process.execPath, ...program);
    }));
});
