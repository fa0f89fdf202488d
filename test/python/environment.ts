/** Runs commands with the installed Python package; see scripts/python.sh. */
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";

export const timeoutMs = 840_000;

export function inVirtualEnvironment(...command: string[]): void {
  const options = { stdio: "inherit", timeout: timeoutMs } as const;
  const { status } = spawnSync("sh", ["scripts/python.sh", ...command], options);
  assert.equal(status, 0, `${command.join(" ")} failed; its report is above`);
}

/** Returns the environment's `site-packages`, from which another Python can import. */
export function packagesDirectory(): string {
  const words = [
    "scripts/python.sh",
    "python",
    "-c",
    "import site; print(site.getsitepackages()[0])",
  ];
  return execFileSync("sh", words, { encoding: "utf8", stdio: ["ignore", "pipe", 2] }).trim();
}
