/** Runs the commands of a page in docs/guides against a test cluster, as a reader would. */
import { execFile, execFileSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import { followSection } from "../support/page-commands.ts";

const repository = join(import.meta.dirname, "../..");

/** Options that make a short-lived JVM use less CPU. */
export const jvmOptions = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC";

/** Runs an installer or a build from scripts/, showing its progress, and returns its output. */
export function runScript(name: string, ...args: readonly string[]): string {
  return execFileSync("sh", [join(repository, "scripts", name), ...args], {
    encoding: "utf8",
    stdio: ["ignore", "pipe", "inherit"],
  }).trim();
}

export class GuideShell {
  /** The working directory of all commands. It is inside the cluster's directory. */
  readonly directory: string;
  readonly #page: string;
  readonly #environment: NodeJS.ProcessEnv;

  /** Without a `configPath`, commands find their cluster as a user's do. */
  constructor(
    page: string,
    cluster: { readonly directory: string; readonly configPath?: string },
    environment: NodeJS.ProcessEnv,
  ) {
    this.directory = join(cluster.directory, "guide");
    this.#page = `guides/${page}`;
    const bin = join(this.directory, "bin");
    this.#environment = {
      ...process.env,
      ...environment,
      WEIR_CONFIG: cluster.configPath,
      PATH: `${bin}:${environment["PATH"] ?? process.env["PATH"] ?? ""}`,
    };
    mkdirSync(bin, { recursive: true });
    runScript("build.sh", "programs");
    this.addProgram("weir", `node '${repository}/dist/programs/cli/main.js'`);
  }

  /** Puts a program on the PATH that passes its arguments to a shell command. */
  addProgram(name: string, command: string): void {
    const script = `#!/bin/sh\nexec ${command} "$@"\n`;
    writeFileSync(join(this.directory, "bin", name), script, { mode: 0o755 });
  }

  /** Returns the standard output of a Bash script. Rejects with all output if a command fails. */
  async run(script: string): Promise<string> {
    const options = { cwd: this.directory, env: this.#environment, maxBuffer: 2 ** 26 };
    const running = promisify(execFile)("bash", ["-euo", "pipefail", "-c", script], options);
    running.child.stdin?.end();
    const { stdout } = await running.catch((error: unknown) => {
      const failure = error as Error & { stdout: string };
      throw new Error(failure.message + failure.stdout);
    });
    return stdout;
  }

  /** Runs the `sh` blocks under a heading, and checks that they print its `text` blocks. */
  async follow(heading: string): Promise<void> {
    await followSection(this.#page, heading, (script) => this.run(script));
  }
}
