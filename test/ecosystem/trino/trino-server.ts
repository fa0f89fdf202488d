/** A real single-node Trino server from conda-forge, and its CLI from Maven Central. */
import { existsSync } from "node:fs";
import { mkdir, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { eventually } from "../../support/eventually.ts";
import { freePorts } from "../../support/free-ports.ts";
import { ControlledProcess } from "../../support/local-cluster.ts";
import { type GuideShell, jvmOptions, runScript } from "../guide-shell.ts";

const version = "434";
const cliVersion = "476";
/** Loading all plug-ins would take most of the test's time. */
const plugins = ["hive", "tpch"];

/**
 * Installs Trino if necessary, starts it with the catalogs in the shell's `etc/catalog`, and gives
 * the shell the command `trino`. The caller kills the returned process.
 */
export async function startTrino(shell: GuideShell): Promise<ControlledProcess> {
  const prefix = runScript("conda.sh", "trino", `trino-server=${version}`, "openjdk=17.0.18");
  const home = join(prefix, "opt/trino-server");
  const cli = await installCli(shell, prefix);
  const [port] = await freePorts(1);
  const url = `http://127.0.0.1:${port!}`;
  shell.addProgram("trino", `'${prefix}/bin/java' ${jvmOptions} -jar '${cli}' --server ${url}`);

  const { directory } = shell;
  await mkdir(join(directory, "plugin"));
  for (const name of plugins) {
    await symlink(join(home, "plugin", name), join(directory, "plugin", name));
  }
  const settings = [
    "node.environment=test",
    "node.bind-ip=127.0.0.1",
    "node.internal-address=127.0.0.1",
    `http-server.http.port=${port!}`,
    `discovery.uri=${url}`,
  ];
  await writeFile(join(directory, "etc/config.properties"), settings.join("\n"));
  const server = new ControlledProcess({
    name: "trino",
    command: "env",
    args: [
      ...[`--chdir=${directory}`, join(prefix, "bin/java"), ...jvmOptions.split(" "), "-Xmx2g"],
      ...["-Dconfig=etc/config.properties", "-cp", `${home}/lib/*`, "io.trino.server.TrinoServer"],
    ],
    logPath: join(directory, "trino.log"),
    environment: {},
  });
  server.start();
  try {
    const hasStarted = async () => (await server.log()).includes("SERVER STARTED");
    await eventually("Trino to start", () => !server.running || hasStarted(), 300_000);
    if (!server.running) throw new Error(`Trino ended:\n${(await server.log()).slice(-8000)}`);
    // The server accepts queries before it has discovered itself as a node that can run them.
    const probe = () => shell.run("trino --execute 'SELECT count(*) FROM tpch.tiny.region'");
    await eventually("Trino to run a query", probe, 120_000);
    return server;
  } catch (error) {
    await server.kill();
    throw error;
  }
}

async function installCli(shell: GuideShell, directory: string): Promise<string> {
  const jar = join(directory, `trino-cli-${cliVersion}-executable.jar`);
  if (existsSync(jar)) return jar;
  process.stderr.write("Installing Trino's CLI from Maven Central …\n");
  await shell.run(`mvn -B -q org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy \
    -Dartifact=io.trino:trino-cli:${cliVersion}:jar:executable -DoutputDirectory='${directory}'`);
  return jar;
}
