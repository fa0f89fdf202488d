/** The `weir doctor` checks that examine this machine and need no running cluster. */
import { statSync } from "node:fs";
import { statfs } from "node:fs/promises";
import { waitAtMost } from "../../lib/clock.ts";
import { type Config, misspelledVariables } from "../../lib/config/config.ts";
import { type ConfigSearch, findConfig, readConfig } from "../../lib/config/find-config.ts";
import { newProblem } from "../../rpc/protocol/problems.ts";
import { listFuseMounts } from "../fuse-mounts/list.ts";
import { bytesText } from "../../lib/bytes-text.ts";
import { shellWord } from "../../lib/shell-word.ts";
import { readTextFile } from "../../lib/user-text.ts";
import { countOf } from "../format/output.ts";
import { secretsIn } from "./redaction.ts";
import type { Results } from "./report.ts";

const diskTimeoutMs = 3000;

/**
 * Checks the configuration, and returns it with its path. Each is undefined if it is unavailable.
 */
export function checkConfiguration(
  results: Results,
  search: ConfigSearch,
  flag: string | undefined,
): { path: string | undefined; config: Config | undefined } {
  for (const name of misspelledVariables(Object.keys(search.environment))) {
    const hint = "Correct or unset it; docs/reference/configuration.md lists the keys";
    results.warn("configuration", `$${name} is ignored, because it matches no key`, hint);
  }
  let path: string | undefined;
  try {
    path = findConfig(search, flag);
    const config = readConfig(search, path);
    const text = readTextFile(path);
    if (
      (statSync(path).mode & 0o004) !== 0 &&
      secretsIn(config).some((each) => text.includes(each))
    ) {
      const message = `"${path}" contains credentials, and every user may read it`;
      results.warn("configuration", message, `chmod o-r ${shellWord(path)}`);
    }
    results.done("configuration", path);
    return { path, config };
  } catch (error) {
    const hint = "Correct the file or the WEIR_* variables, or name another file with --config";
    results.failed("configuration", error, hint);
    return { path, config: undefined };
  }
}

/**
 * Checks every Weir mount on this machine. A broken mount is an error if it is at the configured
 * mount point, and otherwise only a warning, because it may belong to another cluster.
 */
export async function checkFuseMounts(results: Results, config: Config | undefined): Promise<void> {
  const mounts = await listFuseMounts();
  for (const { directory, state, hint: cleanup } of mounts) {
    if (cleanup === undefined) continue;
    const kind = state === "dead" ? "deadMount" : "unresponsiveMount";
    const hint =
      state === "dead" ? cleanup : `Check this machine's load. If it stays so, run: ${cleanup}`;
    const message = `The FUSE mount at "${directory}" is ${state}`;
    if (directory !== config?.fuse.mountPoint) results.warn("mounts", message, hint);
    else results.problem(newProblem({ kind, message, hint }));
  }
  results.done("mounts", `${countOf(mounts.length, "FUSE mount")} on this machine`);
}

/** Reports full disks, which can keep the masters from starting. Ignores missing directories. */
export async function checkLocalDisks(
  results: Results,
  { master }: Config,
  localState: string,
): Promise<void> {
  for (const path of [master.dataDir, localState]) {
    const disk = await waitAtMost(diskTimeoutMs, statfs(path)).catch(() => undefined);
    if (disk === undefined || disk.bavail * disk.bsize >= master.reservedDiskBytes) continue;
    const hint = `Free at least ${bytesText(master.reservedDiskBytes)} on that disk, without deleting anything in that directory`;
    results.error("disks", `The disk of "${path}" is full`, hint);
  }
}
