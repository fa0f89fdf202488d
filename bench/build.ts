/** Builds the code, so that benchmarks run the same programs as an installation. */
import { spawnSync } from "node:child_process";
import { fileURLToPath } from "node:url";

const repository = fileURLToPath(new URL("..", import.meta.url));

/**
 * Rebuilds `dist/programs` if it is stale and makes later child processes use it.
 * @throws Error if the sources do not compile
 */
export function buildForBench(): void {
  if (process.env["WEIR_TEST_DIST"] === "1") return;
  const { status, stdout, stderr } = spawnSync("sh", ["scripts/build.sh", "programs"], {
    cwd: repository,
    encoding: "utf8",
  });
  if (status !== 0) throw new Error(`it does not compile:\n${stdout}${stderr}`);
  process.env["WEIR_TEST_DIST"] = "1";
}
