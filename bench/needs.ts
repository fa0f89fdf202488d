/**
 * Installs a benchmark's Debian packages and checks its privileges, before it measures anything.
 * Programs from conda-forge and PyPI, and the S3 server, are installed where they are first used.
 */
import { spawnSync } from "node:child_process";
import { probeNeeds } from "../scripts/tests/needs.ts";

/** Each but `root` is an option of scripts/setup.sh. */
export type BenchNeed = "root" | "fuse" | "netns" | "venv" | "tools" | "etcd" | "torch";

/** Also installs what every cluster needs. @throws Error that names what is missing */
export function provide(needs: readonly BenchNeed[]): void {
  if (needs.includes("root") && process.getuid?.() !== 0) {
    throw new Error("it needs root. Hint: use sudo, or select other parts with --only");
  }
  const flags = [...needs, ...(needs.includes("fuse") ? [] : ["no-fuse"])].map(
    (each) => `--${each}`,
  );
  const { status } = spawnSync("sh", ["scripts/setup.sh", ...flags], { stdio: ["ignore", 2, 2] });
  if (status !== 0) throw new Error("the set-up failed (above)");
  const [unmet] = probeNeeds(needs.filter((need) => need === "netns"));
  if (unmet !== undefined) throw new Error(`${unmet.problem}. Hint: ${unmet.hint}`);
}
