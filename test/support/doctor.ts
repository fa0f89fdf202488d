/** Runs `weir doctor` and reads its results. */
import { execFileSync } from "node:child_process";
import type { CliContext } from "../../src/cli/context.ts";
import type { CheckName, Report } from "../../src/cli/doctor/report.ts";
import { weirIn } from "../integration/support/weir-command.ts";

export async function doctor(context: Partial<CliContext>, ...args: string[]) {
  const { status, stdout } = await weirIn(context, ["doctor", "--json", ...args]);
  const { checks, findings } = JSON.parse(stdout) as Report;
  return {
    status,
    findings,
    errors: findings.filter(({ severity }) => severity === "error"),
    statusOf: (wanted: CheckName) => checks.find(({ name }) => name === wanted)!.status,
  };
}

/** Returns the text of one file in a bundle, or of all files. */
export function readBundle(path: string, name = ""): string {
  const options = { encoding: "utf8", maxBuffer: 2 ** 26 } as const;
  return execFileSync("tar", ["-xzOf", path, `weir-doctor/${name}`], options);
}
