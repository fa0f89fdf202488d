/** A directory in which different builds run `weir start` in turn, as a user's would. */
import { execFile } from "node:child_process";
import { existsSync } from "node:fs";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { layoutOf } from "../../../src/lib/config/local-layout.ts";
import { withTempDir } from "../../support/temp-dir.ts";

export const thisBuild = join(import.meta.dirname, "../../..");

export interface Ended {
  readonly status: number;
  readonly stdout: string;
  readonly stderr: string;
}

export class Home {
  readonly path: string;
  /** The checkout whose `weir` runs the commands. */
  build = thisBuild;
  /** Without one, commands run as the administrator. */
  token: string | undefined;

  constructor(path: string) {
    this.path = path;
  }

  at(...names: string[]): string {
    return join(this.path, ...names);
  }

  get masters(): string[] {
    return [1, 2, 3].map((number) => this.at(".weir", `master-${number}`));
  }

  /** Returns the arguments with which Node runs a `weir` command. */
  argsOf(line: string, ...more: string[]): string[] {
    return [join(this.build, "dist/programs/cli/main.js"), ...line.split(" "), ...more];
  }

  /** Runs a command, given as a line of words and further arguments. Never rejects. */
  try(line: string, ...more: string[]): Promise<Ended> {
    const env = { PATH: process.env["PATH"], HOME: this.path, WEIR_TOKEN: this.token };
    return new Promise((resolve) => {
      const options = { cwd: this.path, env, timeout: 180_000 };
      execFile(process.execPath, this.argsOf(line, ...more), options, (error, stdout, stderr) =>
        resolve({ status: error === null ? 0 : Number(error.code ?? 1), stdout, stderr }),
      );
    });
  }

  /** Like `try`, but rejects if the command fails. Returns its output. */
  async weir(line: string, ...more: string[]): Promise<string> {
    const { status, stdout, stderr } = await this.try(line, ...more);
    if (status !== 0) throw new Error(`weir ${line} of ${this.build} failed: ${stdout}${stderr}`);
    return stdout;
  }

  async json<T = unknown>(line: string, ...more: string[]): Promise<T> {
    return JSON.parse(await this.weir(line, ...more, "--json")) as T;
  }

  start(): Promise<string> {
    return this.weir("start --detach --ports auto --no-gateway");
  }

  /** Does not wait for write-back, so that queued operations stay queued. */
  stop(): Promise<string> {
    return this.weir("stop --timeout 1s");
  }
}

/** Runs `use` in a new directory, and then stops its cluster if that still runs. */
export function withHome<T>(use: (home: Home) => Promise<T>): Promise<T> {
  return withTempDir(async (path) => {
    const home = new Home(path);
    try {
      return await use(home);
    } finally {
      if (existsSync(layoutOf(path).lock)) await home.try("stop --timeout 1s");
      await rm(layoutOf(path).memory, { recursive: true, force: true });
    }
  });
}
