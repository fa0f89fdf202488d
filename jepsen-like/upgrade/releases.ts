/** The two releases of a run, and their installation on its hosts. */
import { execFile } from "node:child_process";
import { appendFile, cp, rm, symlink } from "node:fs/promises";
import { dirname, join } from "node:path";
import { earlyBuild } from "../../src/lib/codec/version-mismatch.ts";
import { packageRoot, thisBuild } from "../../src/lib/package.ts";
import { releasedBuild } from "../../test/support/released-builds.ts";
import { run } from "../cluster/command.ts";

/** `old` is the build of the latest released commit, and `new` is this tree's. */
export type Release = "old" | "new";
export const oldFormat = 17;
export const releaseNames = { old: earlyBuild(oldFormat).release, new: thisBuild.release } as const;

const cliTimeoutMs = 120_000;

export interface CliResult {
  readonly isOk: boolean;
  /** Standard output, followed by standard error. */
  readonly output: string;
}

export class Releases {
  readonly #directory: string;
  readonly #installed = new Map<string, Release>();

  private constructor(directory: string) {
    this.#directory = directory;
  }

  /** Builds the old release if necessary, and installs it on each host. */
  static async create(directory: string, hosts: readonly string[]): Promise<Releases> {
    const releases = new Releases(directory);
    const built = { old: await releasedBuild(oldFormat), new: packageRoot };
    for (const [release, from] of Object.entries(built)) {
      await copyPackage(from, join(directory, release));
      await symlink(join(from, "node_modules"), join(directory, release, "node_modules"));
    }
    for (const host of hosts) await releases.install(host, "old");
    return releases;
  }

  /** Returns the directory of the package that is installed on a host. */
  packageOf(host: string): string {
    return join(this.#directory, host);
  }

  installedOn(host: string): Release {
    return this.#installed.get(host)!;
  }

  /** Replaces a host's files, as a package manager does. Its processes keep running. */
  async install(host: string, release: Release): Promise<void> {
    await rm(this.packageOf(host), { recursive: true, force: true });
    await run(["cp", "-al", join(this.#directory, release), this.packageOf(host)]);
    this.#installed.set(host, release);
  }

  /** Runs a release's `weir` command, and adds its output to `cli.log` beside the configuration. */
  async cli(release: Release, configPath: string, args: readonly string[]): Promise<CliResult> {
    const program = join(this.#directory, release, "dist/programs/cli/main.js");
    const options = { env: { ...process.env, WEIR_CONFIG: configPath }, timeout: cliTimeoutMs };
    const result = await new Promise<CliResult>((resolve) => {
      execFile(process.execPath, [program, ...args], options, (error, stdout, stderr) =>
        resolve({ isOk: error === null, output: (stdout + stderr).trim() }),
      );
    });
    const transcript = `${release}$ weir ${args.join(" ")}\n${result.output}\n\n`;
    await appendFile(join(dirname(configPath), "cli.log"), transcript);
    return result;
  }
}

async function copyPackage(from: string, to: string): Promise<void> {
  const filter = (path: string) => !path.endsWith(".map");
  for (const each of ["dist/programs", "package.json"]) {
    await cp(join(from, each), join(to, each), { recursive: true, filter });
  }
}
