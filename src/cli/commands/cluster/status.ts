/** `weir status`: the cluster's problems, then its masters, its workers and the mount. */
import type { Command } from "commander";
import { clusterOf } from "../../../api/cluster.ts";
import { pick } from "../../../api/fields.ts";
import { reportCluster } from "../../../client/monitoring/cluster-report.ts";
import { checkOutdatedMasters } from "../../../client/monitoring/outdated-masters.ts";
import { checkHealth } from "../../../client/monitoring/problems.ts";
import type { Problem } from "../../../rpc/protocol/problems.ts";
import { mountAt, pathInTable } from "../../../lib/os/mount-table.ts";
import {
  type ClusterView,
  connectMasters,
  slowMasterMs,
} from "../../../client/monitoring/cluster-view.ts";
import type { MisplacedPins } from "../../../rpc/protocol/types/workers.ts";
import {
  type CliContext,
  type CommonOptions,
  configOf,
  outputOf,
  withCommonOptions,
} from "../../context.ts";
import { disksText } from "../../format/disks-text.ts";
import { problemsText } from "../../format/problems-text.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { ageText } from "../../../lib/units.ts";
import { printResult, countOf, countText, sheet, table } from "../../format/output.ts";
import { stateOf } from "../../../client/admin/workers.ts";
import { type Addresses, addressesOf } from "../../endpoints.ts";
import { recordOfConfig } from "../../host/layout.ts";
import type { UpgradeStatus } from "../../../rpc/protocol/upgrade.ts";
import { versionText } from "./upgrade.ts";

interface Status extends ClusterView, Partial<Addresses> {
  readonly upgrade?: UpgradeStatus | undefined;
  readonly pendingWriteback?: number | undefined;
  readonly oldestUnpersistedMs?: number | undefined;
  readonly problems: readonly Problem[];
  /** These do not affect the exit status. */
  readonly warnings: readonly Problem[];
  /** This machine's configured mount point, and whether it is mounted. */
  readonly mount: { readonly path: string; readonly mounted: boolean } | undefined;
}

export function registerStatus(program: Command, context: CliContext): void {
  withCommonOptions(program.command("status"))
    .description(
      "Show problems, masters, workers and the mount; exit status 1 if there is a problem",
    )
    .addHelpText("after", "\nExamples:\n  $ weir status\n  $ weir status --json | jq .problems")
    .action(async (options: CommonOptions) => {
      const config = configOf(context, options);
      const masters = connectMasters(config);
      try {
        const report = await reportCluster(masters, config);
        // Without a leader, use a short timeout so that the command reports the current state
        // instead of waiting for an election.
        const asked = Promise.all([
          checkHealth(masters, config, report.leader === undefined ? 500 : slowMasterMs),
          addressesOf(masters, config),
        ]);
        asked.catch(() => undefined);
        // An outdated leader's hints would undo the restore, so this problem replaces all others.
        const outdated = await checkOutdatedMasters(masters, config, report);
        const [health, addresses] =
          outdated === undefined ? await asked : [{ problems: [outdated], warnings: [] }, {}];
        const path = config.fuse.mountPoint;
        const more = {
          ...health,
          ...addresses,
          mount: { path, mounted: mountAt(await pathInTable(path)) !== undefined },
        };
        const hashes = report.masters.map((each) => pick(each, "name", "hashIndex", "stateHash"));
        const hasMount =
          more.mount.mounted || (recordOfConfig(config)?.roles.includes("mount") ?? true);
        printResult(outputOf(context, options), { ...clusterOf(report), ...more, hashes }, () =>
          statusText({ ...report, ...more, mount: hasMount ? more.mount : undefined }),
        );
        context.setExitCode(health.problems.length > 0 || report.leader === undefined ? 1 : 0);
      } finally {
        masters.close();
      }
    });
}

function misplacedText(worker: number, { medium, bytes, hasTier }: MisplacedPins): string {
  const size = bytesText(bytes);
  return hasTier
    ? `Worker ${worker} has no space for ${size} pinned in ${medium}: pin less, or enlarge that tier\n`
    : `Worker ${worker} has no ${medium} tier: ${size} of pinned data is in its other tiers\n`;
}

function replicasText(count: number): string | undefined {
  return count === 0
    ? undefined
    : `${countOf(count, "file is", "files are")} under-replicated: see weir policy ls --under-replicated`;
}

function writebackText({ pendingWriteback: count, oldestUnpersistedMs }: Status) {
  if (!count || oldestUnpersistedMs === undefined) return undefined;
  const queued = `${countOf(count, "operation")} queued`;
  return `${queued}; the oldest unpersisted change is ${ageText(oldestUnpersistedMs)} old`;
}

export function statusText(status: Status): string {
  const isAnySilent = status.masters.some(({ role }) => role === "unresponsive");
  const head = sheet([
    ["cluster", status.clusterName],
    ["version", status.upgrade && versionText(status.upgrade)],
    ["leader", status.leader ?? (isAnySilent ? "unknown" : "none")],
    ["inodes", status.inodes === undefined ? "unknown" : countText(status.inodes)],
    ["replicas", replicasText(status.underReplicatedPaths ?? 0)],
    ["write-back", writebackText(status)],
    ["dashboard", status.endpoints?.http],
    ["S3 API", status.endpoints?.s3],
    [
      "mount",
      status.mount && `${status.mount.path} (${status.mount.mounted ? "mounted" : "not mounted"})`,
    ],
  ]);
  const masters = table(
    ["MASTER", "ADDRESS", "ROLE", "TERM", "APPLIED"],
    status.masters.map((master) => [
      master.name,
      master.address,
      master.isSlow === true ? `${master.role} (slow)` : master.role,
      master.term ?? "-",
      master.appliedIndex ?? "-",
    ]),
  );
  const hasZones = status.workers.some(({ zone }) => zone !== undefined);
  const workerTable = table(
    ["WORKER", ...(hasZones ? ["ZONE"] : []), "ADDRESS", "STATE", "TIERS"],
    status.workers.map((worker) => [
      String(worker.id),
      ...(hasZones ? [worker.zone ?? "-"] : []),
      worker.address,
      stateOf(worker),
      worker.tiers
        .map(
          (tier) => `${tier.medium} ${bytesText(tier.usedBytes)} of ${bytesText(tier.quotaBytes)}`,
        )
        .join(", "),
    ]),
  );
  const misplaced = status.workers.flatMap((worker) =>
    (worker.misplaced ?? []).map((pins) => misplacedText(worker.id, pins)),
  );
  const workers = `${workerTable}${misplaced.join("")}${disksText(status.workers)}`;
  const problems = problemsText(status.problems, "problem");
  const warnings = problemsText(status.warnings, "warning");
  return [problems, head, masters, workers, warnings].filter((part) => part !== "").join("\n");
}
