/** `weir fuse`: manages this machine's FUSE mounts. */
import { resolve } from "node:path";
import type { Command } from "commander";
import { WeirError } from "../../../lib/errors.ts";
import { isRemount, settingsOfOptions } from "../../../lib/config/mount-options.ts";
import {
  type CliContext,
  type CommonOptions,
  commandsBelow,
  outputOf,
  addGroup,
  insecureOption,
} from "../../context.ts";
import { findConfig, readConfig } from "../../../lib/config/find-config.ts";
import { logOfMount, mountInBackground } from "../../fuse-mounts/background.ts";
import { type FuseMountStatus, listFuseMounts } from "../../fuse-mounts/list.ts";
import { unmountAndWait } from "../../fuse-mounts/unmount.ts";
import { remount, restartMount } from "../../fuse-mounts/restart.ts";
import { printResult, table, linesText } from "../../format/output.ts";
import { registerMountHelper } from "./mount-helper.ts";
import { registerProfile } from "./profile.ts";
import { pathInTable } from "../../../lib/os/mount-table.ts";

interface MountFlags extends CommonOptions {
  readonly options?: string;
  readonly insecure?: true;
  readonly log?: string;
  readonly foreground?: true;
}

export function registerFuse(program: Command, context: CliContext): void {
  const fuse = addGroup(program, "fuse", "Manage this machine's FUSE mounts", [
    "mount /mnt/weir",
    "ls",
  ]);
  const command = commandsBelow(fuse);
  const mountPointOf = (dir: string | undefined, { config }: CommonOptions) =>
    pathInTable(
      context.cwd,
      dir ?? readConfig(context, findConfig(context, config)).fuse.mountPoint,
    );
  command("mount [dir]", "Mount the namespace, and serve the mount in the background", [
    "mount /mnt/weir",
    "mount /mnt/data -o ro,subdir=/data,allow_other",
    "mount /mnt/scratch -o defer_commits,write_type=MUST_CACHE",
    "mount /mnt/weir -o remount,ro",
    "mount /mnt/weir --foreground",
  ])
    .option(
      "-o, --options <options>",
      "Mount options as in mount(8), such as ro,allow_other,subdir=/path,uid=1000",
    )
    .option(...insecureOption)
    .option("--log <file>", "Log file (default: in /var/log/weir or ~/.local/state/weir)")
    .option("--foreground", "Stay in the foreground until SIGTERM, for service managers")
    .action(async (dir: string | undefined, options: MountFlags) => {
      if (isRemount(options.options ?? "")) {
        const directory = await mountPointOf(dir, options);
        await remount(directory, options.options!);
        printResult(outputOf(context, options), { directory }, () => `Remounted ${directory}`);
        return;
      }
      const config = findConfig(context, options.config);
      // Reject invalid options before starting a process.
      settingsOfOptions(options.options ?? "");
      const { environment, cwd } = context;
      const mountPoint =
        dir === undefined ? readConfig(context, config).fuse.mountPoint : resolve(cwd, dir);
      const args = [
        ...["--config", config, "--mount", mountPoint],
        ...(options.insecure === true ? ["--insecure"] : []),
        ...(options.options === undefined ? [] : ["--options", options.options]),
      ];
      if (options.foreground === true) {
        await context.runPart("fuse", args);
        return;
      }
      const log = resolve(cwd, options.log ?? logOfMount(mountPoint, environment));
      const signal = context.interruption();
      const ready = await mountInBackground({ args, log, environment, signal });
      printResult(
        outputOf(context, options),
        { ...ready, log },
        ({ mountPoint, transport, pid }) =>
          `READY: mounted at ${mountPoint} (${transport} transport, process ${pid}, log ${log})`,
      );
    });
  command("unmount <dir>", "Flush pending writes and unmount", [
    "unmount /mnt/weir",
    "unmount --lazy /mnt/weir",
  ])
    .option("--lazy", "Unmount even if it is busy; programs that use it get errors")
    .action(async (dir: string, options: CommonOptions & { readonly lazy?: true }) => {
      const directory = await pathInTable(context.cwd, dir);
      const mount = (await listFuseMounts()).findLast((each) => each.directory === directory);
      if (mount === undefined) {
        throw new WeirError(
          "NotFound",
          `Cannot unmount "${dir}": it is not a Weir mount; see \`weir fuse ls\``,
        );
      }
      await unmountAndWait(mount, { lazy: options.lazy === true });
      printResult(outputOf(context, options), { directory }, () => `Unmounted ${directory}`);
    });
  command(
    "restart [dir]",
    "Restart a mount's process on the installed version, without failing any file operation",
    ["restart", "restart /mnt/weir"],
  ).action(async (dir: string | undefined, options: CommonOptions) => {
    const directory = await mountPointOf(dir, options);
    const pid = await restartMount(directory);
    const text = `Restarted the mount at ${directory} (process ${pid})`;
    printResult(outputOf(context, options), { directory, pid }, () => text);
  });
  command("ls", "List the Weir mounts on this machine and their state", ["ls", "ls --json"]).action(
    async (options: CommonOptions) => {
      printResult(outputOf(context, options), await listFuseMounts(), mountsText);
    },
  );
  registerProfile(fuse, context);
  registerMountHelper(fuse, context);
}

/** Formats the mount table, followed by a hint for each dead or unresponsive mount. */
export function mountsText(mounts: readonly FuseMountStatus[]): string {
  const rows = mounts.map(({ directory, cluster, transport, pid, state }) => [
    ...[directory, cluster ?? "-", transport ?? "-", pid === undefined ? "-" : String(pid)],
    state,
  ]);
  const hints = mounts.flatMap(({ directory, state, hint }) =>
    hint === undefined ? [] : [`${directory} is ${state}. To clean up: ${hint}`],
  );
  return table(["DIRECTORY", "CLUSTER", "TRANSPORT", "PROCESS", "STATE"], rows) + linesText(hints);
}
