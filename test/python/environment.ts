/** Runs commands with the installed Python package; see scripts/python.sh. */
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";

export const timeoutMs = 840_000;

export function inVirtualEnvironment(...command: string[]): void {
  const options = { stdio: "inherit", timeout: timeoutMs } as const;
  const { status } = spawnSync("sh", ["scripts/python.sh", ...command], options);
  assert.equal(status, 0, `${command.join(" ")} failed; its report is above`);
}
