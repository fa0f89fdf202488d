/**
 * `weir stop`: asks the supervisor (the `weir start` process of the nearest cluster directory) to
 * shut the cluster down, and shows its progress.
 */
import { resolve } from "node:path";
import type { Command } from "commander";
import { WeirError } from "../../../lib/errors.ts";
import { isAlive, signalProcess } from "../../../lib/os/process-identity.ts";
import { type CliContext, type CommonOptions, outputOf, withCommonOptions } from "../../context.ts";
import { printResult } from "../../format/output.ts";
import { existsTrusted, findHome } from "../../../lib/config/find-config.ts";
import { type Layout, layoutOf } from "../../../lib/config/local-layout.ts";
import { lockHolder } from "../../../lib/os/pid-lock.ts";
import { readPidFiles } from "../../../lib/os/pid-file.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { pollUntil } from "../../../lib/retry/retry.ts";
import type { ShutdownReport } from "../../start/shutdown.ts";
import { StopChannel } from "../../start/stop-channel.ts";
import { parseDuration } from "../../format/units.ts";
import { withShutdownProgress } from "../../progress/shutdown.ts";

const recoveryHint =
  "Dirty data may be in memory only: run weir start, then weir stop, before you reboot";
const longestTimeoutMs = 86_400_000;

export function registerStop(program: Command, context: CliContext): void {
  withCommonOptions(program.command("stop"))
    .description("Persist dirty data, then stop the cluster started in this directory or a parent")
    .option(
      "--timeout <duration>",
      "How long to wait for write-back before saving unpersisted data to local disk (default: 60s)",
      (text) => Math.min(parseDuration(text), longestTimeoutMs),
    )
    .addHelpText(
      "after",
      "\nExamples:\n  $ weir stop\n  $ weir stop --timeout 30min\n\n" +
        "The exit status is 0 if all data is in the UFS or on a worker's disk.",
    )
    .action(async (options: CommonOptions & { timeout?: number }) => {
      const home =
        options.config === undefined
          ? findHome(context.cwd)
          : resolve(context.cwd, options.config).replace(/(\.weir\/(ephemeral\/)?)?[^/]*$/, "");
      const layout = layoutOf(home ?? context.cwd);
      if (home === undefined || !existsTrusted(layout.state)) {
        throw new WeirError("NotFound", "Cannot stop: no cluster runs here");
      }
      const supervisor = lockHolder(layout.lock);
      if (supervisor === undefined) throw notRunning(layout);
      const channel = new StopChannel(layout);
      channel.send({ timeoutMs: options.timeout });
      if (!signalProcess(supervisor, "SIGTERM") && isAlive(supervisor)) {
        throw new WeirError("PermissionDenied", "Cannot stop: another user started this cluster");
      }
      // A supervisor suspended with Ctrl-Z cannot handle SIGTERM, so resume it.
      signalProcess(supervisor, "SIGCONT");
      const report = await withShutdownProgress(context, options, async (onStep) => {
        let last: ShutdownReport | undefined;
        await pollUntil(policies.localPoll, {}, () => {
          const isRunning = isAlive(supervisor);
          for (const message of channel.receive()) {
            if (message.progress !== undefined) onStep(message.progress);
            last ??= message.report;
          }
          return !isRunning;
        });
        return last;
      });
      channel.close();
      if (report === undefined) {
        throw new WeirError(
          "Unavailable",
          `Cannot confirm that the cluster stopped cleanly. ${recoveryHint}`,
        );
      }
      printResult(
        outputOf(context, options),
        { stopped: supervisor.pid, ...report },
        ({ messages }) => [...messages, "Stopped"],
      );
      context.setExitCode(report.isSafe ? 0 : 1);
    });
}

function notRunning(layout: Layout): WeirError {
  const reason = readPidFiles(layout.run).some(({ identity }) => isAlive(identity))
    ? `weir start was killed and its processes still run. ${recoveryHint}`
    : `no cluster runs here ("${layout.lock}" names no live process)`;
  return new WeirError("NotFound", `Cannot stop: ${reason}`);
}
