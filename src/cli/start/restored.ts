/**
 * Restores a local cluster from a backup. One stopped master is seeded with the backup, and the
 * next start automatically adds the other, empty masters.
 */
import { dirname, join } from "node:path";
import type { Config } from "../../lib/config/config.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { connectMasters } from "../../client/monitoring/cluster-view.ts";
import { type Layout, layoutOf } from "../../lib/config/local-layout.ts";
import { policies } from "../../lib/retry/policies.ts";
import { withRetries } from "../../lib/retry/retry.ts";
import { segmentsAmong } from "../../journal/recovery.ts";
import { safeList } from "./leftovers.ts";

const joinMs = 20_000;

/**
 * If `weir start` generated the configuration file at `path`, returns its cluster's directories.
 */
export function layoutOfConfig(path: string): Layout | undefined {
  const layout = layoutOf(dirname(dirname(path)));
  return layout.config === path ? layout : undefined;
}

/**
 * Returns the data directory of master `name`, into which the backup is to be restored.
 * @throws WeirError `AlreadyExists` if any master still has data, because the old and the restored
 *   cluster would then write to the same UFS
 */
export function restoredDataDir(layout: Layout, config: Config, name: string): string {
  const old = mastersWithData(layout, config).map((each) => join(layout.state, each));
  if (old.length > 0) {
    throw new WeirError(
      "AlreadyExists",
      `Cannot restore into the cluster in "${layout.home}": its masters still have data. ` +
        `Hint: weir stop, then move ${old.join(" and ")} away`,
    );
  }
  return join(layout.state, name);
}

/** Returns the masters that must join after a restore, which leaves only one master with data. */
export function mastersToAdd(layout: Layout, config: Config): readonly string[] {
  const seeded = mastersWithData(layout, config);
  if (seeded.length !== 1) return [];
  return config.masters.map(({ name }) => name).filter((name) => name !== seeded[0]);
}

/** Adds masters that start with empty directories, one after the other. */
export async function addMasters(
  config: Config,
  names: readonly string[],
  signal: AbortSignal,
): Promise<void> {
  if (names.length === 0) return;
  const connection = connectMasters(config);
  try {
    // `Unavailable` usually means that the new master is still starting.
    const retryIf = (error: unknown) => hasCode(error, "Unavailable");
    // Adding the same member again is safe.
    const options = { deadlineMs: joinMs, idempotent: true, signal };
    for (const { name, host, raftPort, rpcPort } of config.masters) {
      if (!names.includes(name)) continue;
      const member = { name, host, raftPort, rpcPort, promote: true };
      await withRetries(policies.busy, { retryIf, signal, timeoutMs: joinMs }, () =>
        connection.call(masterApi.addMember, member, options),
      );
    }
  } finally {
    connection.close();
  }
}

export function mastersWithData(layout: Layout, config: Config): readonly string[] {
  const names = config.masters.map(({ name }) => name);
  return names.filter(
    (name) => segmentsAmong(safeList(join(layout.state, name, "journal"))).length > 0,
  );
}
