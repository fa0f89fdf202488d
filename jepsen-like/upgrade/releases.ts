/** The two releases of a run, and their installation on its hosts. */
import { execFile } from "node:child_process";
import { hash } from "node:crypto";
import { existsSync } from "node:fs";
import {
  appendFile,
  cp,
  mkdir,
  mkdtemp,
  readdir,
  rename,
  rm,
  stat,
  symlink,
} from "node:fs/promises";
import { dirname, join } from "node:path";
import { packageRoot, thisBuild } from "../../src/lib/package.ts";
import { copyTree } from "../../test/mutation/tree.ts";
import { run } from "../cluster/command.ts";
import { applyPatch, nextRelease, patch } from "./patch.ts";

/** `old` is this tree's build, and `new` is the patched one. */
export type Release = "old" | "new";
export const releaseNames = { old: thisBuild.release, new: nextRelease } as const;

const cache = join(packageRoot, "dist/next-release");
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

  /** Builds the new release if necessary, and installs the old one on each host. */
  static async create(directory: string, hosts: readonly string[]): Promise<Releases> {
    const releases = new Releases(directory);
    const built = { old: packageRoot, new: await buildNext(join(directory, "sources")) };
    for (const [release, from] of Object.entries(built)) {
      await copyPackage(from, join(directory, release));
      await symlink(join(packageRoot, "node_modules"), join(directory, release, "node_modules"));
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

/** Returns the patched package. It is cached until the patch or this tree's build changes. */
async function buildNext(tree: string): Promise<string> {
  const { mtimeMs } = await stat(join(packageRoot, "dist/.programs-built"));
  const key = hash("sha256", JSON.stringify([mtimeMs, patch])).slice(0, 16);
  const built = join(cache, key);
  if (existsSync(built)) return built;
  copyTree(packageRoot, tree);
  applyPatch(tree);
  await run(["sh", join(tree, "scripts/build.sh"), "programs"]);
  await mkdir(cache, { recursive: true });
  for (const stale of (await readdir(cache)).filter((name) => !name.startsWith(key))) {
    await rm(join(cache, stale), { recursive: true, force: true });
  }
  const own = await mkdtemp(built);
  await copyPackage(tree, own);
  await rm(tree, { recursive: true });
  // A concurrent run may have finished first.
  await rename(own, built).catch(() => rm(own, { recursive: true }));
  return built;
}

async function copyPackage(from: string, to: string): Promise<void> {
  const filter = (path: string) => !path.endsWith(".map");
  for (const each of ["dist/programs", "package.json"]) {
    await cp(join(from, each), join(to, each), { recursive: true, filter });
  }
}
