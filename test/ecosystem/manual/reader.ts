/**
 * A user who has a cluster from `weir start`, and types the manual's commands in its directory.
 * The commands come from the pages. Only addresses and paths change, to stand-ins on this machine.
 */
import assert from "node:assert/strict";
import { existsSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { inventory } from "../../docs/inventory.ts";
import { commandBlock, commandBlocks } from "../../support/page-commands.ts";
import { GuideShell } from "../guide-shell.ts";

export class Reader {
  /** Text of the pages, and what is typed in its place. */
  readonly standIns = new Map<string, string>();
  readonly shell: GuideShell;
  readonly #home = mkdtempSync(join(tmpdir(), "weir-manual-"));
  readonly #hasAws: boolean;

  /** `environment` also reaches the cluster's processes. */
  constructor(environment: NodeJS.ProcessEnv = {}) {
    // Keep the developer's own clusters and credentials out. Data threads are a setting of tests.
    const isOwn = /^(AWS_(?!EC2_METADATA)|XDG_|WEIR_(TOKEN|ENDPOINT|SECURITY))/;
    const own = Object.keys(process.env).filter((name) => isOwn.test(name));
    this.shell = new GuideShell(
      "",
      { directory: this.#home },
      {
        ...Object.fromEntries(own.map((name) => [name, undefined])),
        HOME: this.#home,
        npm_config_offline: "true",
        npm_config_update_notifier: "false",
        ...environment,
      },
    );
    this.#hasAws = "AWS_ENDPOINT_URL" in environment;
    for (const path of ["/srv/", "/mnt/weir", "/scratch/", "/var/lib/"]) {
      this.standIns.set(path, this.shell.directory + path.replace("/mnt/", "/mnt-"));
    }
  }

  /** Starts a cluster, without the tour. */
  async start(): Promise<void> {
    await this.run("weir start --detach --ports auto");
  }

  async gatewayUrl(): Promise<string> {
    const status = JSON.parse(await this.run("weir status --json")) as {
      gateways: { url: string }[];
    };
    return status.gateways[0]!.url;
  }

  /** Returns the standard output of a Bash script. Rejects if a command fails. */
  run(script: string): Promise<string> {
    return this.shell.run(script);
  }

  /** Writes a file below the working directory. */
  write(path: string, content: string): void {
    const file = join(this.shell.directory, path);
    mkdirSync(dirname(file), { recursive: true });
    writeFileSync(file, content);
  }

  /**
   * Returns a page's code with the stand-ins.
   * @throws AssertionError if it would still reach another host
   */
  localize(code: string): string {
    for (const [shown, typed] of this.standIns) code = code.replaceAll(shown, () => typed);
    for (const line of code.replaceAll(/\\\n| {2}# .*/g, "").split("\n")) {
      const hasEndpoint = /endpoint=https?:\/\/127\.0\.0\.1:/.test(line);
      for (const [url, scheme] of line.matchAll(/\b(\w+):\/\/(?!127\.0\.0\.1:)\w\S*/g)) {
        const isLocal = scheme === "weir" || hasEndpoint || (scheme === "s3" && this.#hasAws);
        assert.ok(isLocal, `Cannot run "${line}": ${url} needs a stand-in`);
      }
    }
    return code;
  }

  code(page: string, name: string): string {
    return this.localize(commandBlock(page, name));
  }

  /**
   * Runs blocks in one shell, and returns their output. Without names, those are all that the
   * inventory does not name, so a new block runs without a change of the test.
   */
  follow(page: string, ...names: string[]): Promise<string> {
    if (names.length === 0) {
      names = [...commandBlocks(page).keys()].filter((name) => !(name in inventory[page]!));
    }
    assert.notEqual(names.length, 0, `${page} has no further commands`);
    return this.run(names.map((name) => this.code(page, name)).join(""));
  }

  /** Stops the cluster, and removes all files. Call it while the storage is still running. */
  async close(): Promise<void> {
    if (existsSync(join(this.shell.directory, ".weir"))) {
      // A test may have stopped the cluster already, or failed with a mount of its own in place.
      await this.run(`
        fusermount -uqz mnt-weir || true
        weir stop --timeout 5s || true
        weir destroy --yes`);
    }
    rmSync(this.#home, { recursive: true });
  }
}

/** Runs `use` with a reader whose cluster has started. */
export async function withReader(
  use: (reader: Reader) => Promise<void>,
  environment: NodeJS.ProcessEnv = {},
): Promise<void> {
  const reader = new Reader(environment);
  try {
    await reader.start();
    await use(reader);
  } finally {
    await reader.close();
  }
}

/** Makes the working directory a built clone, in which `npm start` and `npx weir` work. */
export async function copyClone(reader: Reader): Promise<void> {
  const repository = join(import.meta.dirname, "../../..");
  // The times are kept, so that the copy builds nothing again.
  await reader.run(`
    cp -a '${repository}'/{README.md,package*.json,tsconfig*.json,dashboard,dist,scripts,src} .
    ln -s '${repository}/node_modules' .`);
}
