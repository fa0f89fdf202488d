import { execFileSync } from "node:child_process";
import { join } from "node:path";

/** Returns the prefix of an environment with a conda-forge package, and installs it on first use. */
export function condaPrefix(name: string, pinnedPackage: string): string {
  const words = [join(import.meta.dirname, "../../../scripts/conda.sh"), name, pinnedPackage];
  return execFileSync("sh", words, { encoding: "utf8", stdio: ["ignore", "pipe", 2] }).trim();
}
