/**
 * Handles the empty masters of a local cluster: at its first start, after a loss, and after a
 * restore, which seeds one stopped master with the backup.
 */
import { existsSync } from "node:fs";
import { dirname, join } from "node:path";
import type { Config } from "../../lib/config/config.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { initializeOnce } from "../../client/procedures/initialize.ts";
import { connectMasters } from "../../client/monitoring/cluster-view.ts";
import { type Layout, layoutOf } from "../../lib/config/local-layout.ts";
import { policies } from "../../lib/retry/policies.ts";
import { withRetries } from "../../lib/retry/retry.ts";
import { segmentsAmong } from "../../journal/recovery.ts";
import { safeList } from "./leftovers.ts";

/** A little less than the wait for the processes, whose error would say less. */
const joinMs = 115_000;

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

/** @throws WeirError `NotFound` if the cluster was initialized, but no master has data any more */
export function requireMasterData(layout: Layout, config: Config): void {
  if (!existsSync(layout.record) || mastersWithData(layout, config).length > 0) return;
  throw new WeirError(
    "NotFound",
    `Cannot start the cluster in "${layout.home}": the data of all its masters is gone. Put ` +
      `"${layout.state}/master-*" back, or run weir backup restore FILE --name master-1. ` +
      `To start over, copy your files from "${layout.root}", which weir destroy deletes`,
  );
}

/**
 * Initializes a new cluster. In an existing one, admits the empty masters one after the other: those
 * that lost their directory, and after a restore all but one.
 */
export async function assembleMasters(
  layout: Layout,
  config: Config,
  signal: AbortSignal,
): Promise<void> {
  await initializeOnce(config, layout.record, { timeoutMs: joinMs, signal }).catch(
    (error: unknown) => {
      // The record is missing, and some masters are empty. The next start writes it.
      if (!hasCode(error, "AlreadyExists")) throw error;
    },
  );
  const withData = mastersWithData(layout, config);
  const empty = config.masters.filter(({ name }) => !withData.includes(name));
  if (empty.length === 0) return;
  const connection = connectMasters(config);
  try {
    // `Unavailable` usually means that the new master is still starting.
    const retryIf = (error: unknown) => hasCode(error, "Unavailable");
    // Admitting the same master again is safe.
    const options = { deadlineMs: joinMs, idempotent: true, signal };
    const { members } = await connection
      .call(masterApi.clusterMembers, {}, options)
      .catch((cause: unknown) => {
        if (withData.length > 1 || !hasCode(cause, "Unavailable")) throw cause;
        throw new WeirError(
          "Unavailable",
          `Cannot start the cluster in "${layout.home}": only ${withData[0]!} has data, and it cannot ` +
            'lead alone. See "A majority of the masters is lost" in docs/operations/backup-and-recovery.md',
          { cause },
        );
      });
    for (const { name, host, raftPort, rpcPort } of empty) {
      const address = { name, host, raftPort, rpcPort };
      await withRetries(policies.busy, { retryIf, signal, timeoutMs: joinMs }, () =>
        members.some((member) => member.name === name)
          ? connection.call(masterApi.replaceMember, address, options)
          : connection.call(masterApi.addMember, { ...address, promote: true }, options),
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
