/** `weir cluster upgrade`: shows the progress of a rolling upgrade, and finalizes it. */
import type { Command } from "commander";
import { upgradeOf } from "../../../api/cluster.ts";
import { type Build, rangeText } from "../../../lib/codec/format-version.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import {
  serverReleasesOf,
  type UpgradeStatus,
  upgradeStateOf,
} from "../../../rpc/protocol/upgrade.ts";
import { addGroup, type CliContext, type CommonOptions, commandsBelow } from "../../context.ts";
import { countOf, printResult, sheet, table } from "../../format/output.ts";
import { integerUpTo } from "../../format/units.ts";
import { withLeader } from "./leader.ts";
import { printable } from "../../../lib/printable.ts";

const callOptions = { deadlineMs: 30_000, idempotent: true };

export function registerUpgrade(cluster: Command, context: CliContext): void {
  const command = commandsBelow(
    addGroup(cluster, "upgrade", "Show and finalize a rolling upgrade", ["status", "finalize"]),
  );

  command("status", "Show the cluster version, and the release of each server and client", [
    "status",
    "status --json | jq -r .state",
  ]).action((options: CommonOptions) =>
    withLeader(context, options, async (connection, output) => {
      const status = await connection.call(masterApi.upgradeStatus, {}, callOptions);
      printResult(output, upgradeOf(status), () => statusText(status));
    }),
  );

  command("finalize", "Turn on the new release's format; going back is then no longer possible", [
    "finalize",
  ])
    .option(
      "--to <version>",
      "Fail unless the result is this cluster version",
      integerUpTo(255, "cluster version"),
    )
    .option("--force", "End the sessions of clients that are too old for the new version")
    .action((options: CommonOptions & { to?: number; force?: true }) =>
      withLeader(context, options, async (connection, output) => {
        const request = { version: options.to, force: options.force === true };
        const { from, to } = await connection.call(masterApi.finalizeUpgrade, request, callOptions);
        printResult(output, { from, to }, () =>
          from === to
            ? `The cluster is already at version ${to}; there is nothing to finalize`
            : `Finalized the upgrade: the cluster is now at version ${to}`,
        );
      }),
    );
}

/** Returns one line, such as "0.1.0, cluster version 17". */
export function versionText(status: UpgradeStatus): string {
  const summary = `${serverReleasesOf(status).join(" and ")}, cluster version ${status.clusterVersion}`;
  const remarks = { current: "", rolling: " (upgrading)", ready: " (ready to finalize)" };
  return summary + remarks[upgradeStateOf(status)];
}

function statusText(status: UpgradeStatus): string {
  const cells = (build: Build | undefined) =>
    build === undefined
      ? ["unknown", "unknown"]
      : [build.release, rangeText("version", build.oldestFormat, build.newestFormat)];
  const processes = table(
    ["PROCESS", "RELEASE", "FORMATS"],
    [
      ...status.servers.map(({ name, build }) => [name, ...cells(build)]),
      ...status.clients.map(({ sessions, build }) => [
        countOf(sessions, "client", "clients"),
        ...cells(build),
      ]),
    ],
  );
  return [sheet([["version", versionText(status)]]), processes, nextStep(status)].join("\n");
}

function nextStep(status: UpgradeStatus): string {
  const { targetVersion, blockers } = status;
  switch (upgradeStateOf(status)) {
    case "current":
      return "No upgrade is in progress.";
    case "ready":
      return `All servers support version ${targetVersion}. To turn it on, run: weir cluster upgrade finalize`;
    case "rolling":
      if (blockers.length === 0) {
        return "Restart the remaining servers. These releases share a format, so there is nothing to finalize.";
      }
      return [`Version ${targetVersion} cannot be finalized yet:`, ...blockers.map(printable)].join(
        "\n  ",
      );
  }
}
