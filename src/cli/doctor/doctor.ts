/** Runs all checks of `weir doctor`. If a check throws, its error is reported as a finding. */
import { dirname, resolve } from "node:path";
import { connectMasters } from "../../client/monitoring/cluster-view.ts";
import { isRefusal } from "../../client/monitoring/process-list.ts";
import { waitAtMost } from "../../lib/clock.ts";
import { isVersionMismatch } from "../../lib/codec/version-mismatch.ts";
import type { Config } from "../../lib/config/config.ts";
import type { ConfigSearch } from "../../lib/config/find-config.ts";
import { layoutOf } from "../../lib/config/local-layout.ts";
import { isWeirMount, mountTable } from "../../lib/os/mount-table.ts";
import { checkCluster } from "./cluster-checks.ts";
import { checkConfiguration, checkFuseMounts, checkLocalDisks } from "./local-checks.ts";
import { type Report, Results } from "./report.ts";

export interface Diagnosis {
  readonly report: Report;
  /** Undefined if the configuration is missing or invalid. */
  readonly config: Config | undefined;
  /** The state directory of `weir start`, which may not exist. */
  readonly localState: string;
}

export async function diagnose(
  { cwd, environment }: ConfigSearch,
  options: { readonly config?: string; readonly timeout: number },
): Promise<Diagnosis> {
  const results = new Results();
  const home = outsideMounts(cwd);
  const named = options.config ?? environment["WEIR_CONFIG"];
  const { path, config } = checkConfiguration(
    results,
    { cwd: home, environment },
    named && resolve(cwd, named),
  );
  const isGenerated = path !== undefined && /\/\.weir(\/ephemeral)?$/.test(dirname(path));
  const localState = isGenerated ? dirname(path) : layoutOf(home).state;
  const checks = Promise.all([
    checkFuseMounts(results, config).catch((error: unknown) =>
      results.failed("mounts", error, "Check that /proc is mounted and readable"),
    ),
    connectAndCheck(results, config, localState),
  ]);
  if ((await waitAtMost(options.timeout, checks)) === undefined) {
    results.skipReason = "timed out";
    const { name } = results.report().checks.find(({ status }) => status === "skipped") ?? {
      name: "masters" as const,
    };
    results.error(name, "The check did not finish in time", "Run it again with a longer --timeout");
  }
  return { report: results.report(), config, localState };
}

async function connectAndCheck(results: Results, config: Config | undefined, localState: string) {
  if (config === undefined) {
    results.skipReason = "needs a valid configuration";
    return;
  }
  try {
    const masters = connectMasters(config);
    const isUp = await checkCluster(results, { masters, config }).finally(() => masters.close());
    if (!isUp) await checkLocalDisks(results, config, localState);
  } catch (error) {
    if (isRefusal(error)) {
      results.skipReason = "needs a valid credential";
      results.failed("credentials", error, "Get a new one: weir token create, or weir cert issue");
    } else {
      results.skipReason = isVersionMismatch(error)
        ? "needs a compatible release"
        : "a call to the masters failed";
      results.failed("masters", error, "Read the masters' logs, and run weir doctor again");
    }
  }
}

/**
 * Returns `directory`, or the mount point's parent if `directory` is inside a Weir mount. The mount
 * may be broken, in which case any access to it could hang.
 */
function outsideMounts(directory: string): string {
  const mount = mountTable().find(
    (each) => isWeirMount(each) && `${directory}/`.startsWith(`${each.mountPoint}/`),
  );
  return mount === undefined ? directory : dirname(mount.mountPoint);
}
