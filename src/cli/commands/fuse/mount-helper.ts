/**
 * Supports `mount -t weir` and /etc/fstab. mount(8) runs /sbin/mount.weir, a script that
 * `install-helper` writes and that calls `weir fuse helper`.
 */
import { chmodSync, existsSync, renameSync, writeFileSync } from "node:fs";
import { basename, dirname, isAbsolute, join, resolve } from "node:path";
import type { Command } from "commander";
import { toWeirError } from "../../../lib/errors.ts";
import {
  isRemount,
  settingsOfMasters,
  settingsOfOptions,
} from "../../../lib/config/mount-options.ts";
import { type CliContext, type CommonOptions, commandsBelow, outputOf } from "../../context.ts";
import { findConfig } from "../../../lib/config/find-config.ts";
import { logOfMount, mountInBackground } from "../../fuse-mounts/background.ts";
import { remount } from "../../fuse-mounts/restart.ts";
import { shellWord } from "../../../lib/shell-word.ts";
import { printResult } from "../../format/output.ts";
import { isDeadMount } from "../../../lib/os/dead-mount.ts";
import { isWeirMount, mountAt, pathInTable } from "../../../lib/os/mount-table.ts";
import { programFile } from "../../../lib/package.ts";

/**
 * The default configuration file for `mount -t weir`. The path is fixed because mount(8) can run in
 * any working directory.
 */
const machineConfig = "/etc/weir/weir.yaml";

/** The flags from mount(8): `SPEC DIR [-sfnv] [-N NAMESPACE] [-o OPTIONS] [-t TYPE]`. */
interface HelperFlags extends CommonOptions {
  readonly sloppy?: true;
  readonly fake?: true;
  readonly verbose?: true;
  readonly options?: string;
}

export function registerMountHelper(fuse: Command, context: CliContext): void {
  commandsBelow(fuse)(
    "install-helper [file]",
    "Enable `mount -t weir` and /etc/fstab (requires root)",
    ["install-helper", "install-helper /usr/local/sbin/mount.weir"],
  ).action((file: string | undefined, options: CommonOptions) => {
    const path = resolve(context.cwd, file ?? "/sbin/mount.weir");
    installHelper(path);
    // For a remount, mount(8) takes the type from the mount table.
    if (basename(path) === "mount.weir") installHelper(join(dirname(path), "mount.fuse.weir"));
    printResult(
      outputOf(context, options),
      { path },
      () => `Wrote ${path}. Next: mount -t weir ${machineConfig} /mnt/weir`,
    );
  });
  // Hidden, because only mount(8) runs it.
  commandsBelow(fuse, { hidden: true })(
    "helper <spec> <dir>",
    "Entry point for `mount -t weir`; <spec> is a configuration file or a list of masters",
    [`helper ${machineConfig} /mnt/weir -o ro`, "helper master-1:19998,master-2:19998 /mnt/weir"],
  )
    .option("-s, --sloppy", "Ignore unknown mount options")
    .option("-f, --fake", "Check the arguments without mounting")
    .option("-n", "Ignored: /etc/mtab is never written")
    .option("-v, --verbose", "Print a message after mounting")
    .option("-N <namespace>", "Ignored: mount(8) has already entered the namespace")
    .option("-t <type>", "Ignored: the type is always weir")
    .option("-o, --options <options>", "Mount options, as for `weir fuse mount`")
    .action(async (spec: string, dir: string, options: HelperFlags) => {
      const sloppy = options.sloppy === true;
      const directory = resolve(context.cwd, dir);
      if (isRemount(options.options ?? "")) {
        if (options.fake !== true)
          await remount(await pathInTable(directory), options.options!, sloppy);
        return;
      }
      const from = sourceOf(context, spec, options.config);
      settingsOfOptions(options.options ?? "", sloppy);
      if (options.fake === true) return;
      // `mount --all` does not recognize a mount whose root is an alias, and so calls this again.
      const mounted = mountAt(await pathInTable(directory));
      if (isWeirMount(mounted) && mounted?.source === spec && !(await isDeadMount(directory))) {
        const text = `weir: ${spec} is already mounted on ${directory}; its options are unchanged`;
        printResult(outputOf(context, options), { mountPoint: directory }, () => text);
        return;
      }
      const { environment } = context;
      const ready = await mountInBackground({
        args: [
          ...from,
          ...["--mount", directory, "--source", spec, "--options", options.options ?? ""],
          ...(sloppy ? ["--sloppy"] : []),
        ],
        log: logOfMount(directory, environment),
        environment,
        signal: context.interruption(),
      });
      if (options.verbose !== true && options.json !== true) return;
      printResult(outputOf(context, options), ready, () => `weir: ${spec} mounted on ${directory}`);
    });
}

/**
 * Converts mount(8)'s source argument to command-line arguments for the FUSE process. `spec` is a
 * configuration file, a list of masters, or `weir` for the system-wide configuration.
 */
function sourceOf(context: CliContext, spec: string, config: string | undefined): string[] {
  if (config !== undefined) return ["--config", findConfig(context, config)];
  if (spec === "weir" || spec === "none") {
    return ["--config", findConfig(context, context.environment["WEIR_CONFIG"] ?? machineConfig)];
  }
  if (isAbsolute(spec) || existsSync(resolve(context.cwd, spec))) {
    return ["--config", resolve(context.cwd, spec)];
  }
  settingsOfMasters(spec);
  return ["--masters", spec];
}

/** Writes the helper script with absolute paths, so that it does not depend on PATH. */
function installHelper(path: string): void {
  const program = [process.execPath, programFile("cli/main")].map(shellWord).join(" ");
  const draft = `${path}.new`;
  try {
    // Map exit statuses to those of mount(8): 1 for a usage error, 32 for a mount failure.
    const status = "case $? in 0) exit 0 ;; 64 | 78) exit 1 ;; *) exit 32 ;; esac";
    writeFileSync(draft, `#!/bin/sh\n${program} fuse helper "$@"\n${status}\n`);
    chmodSync(draft, 0o755);
    renameSync(draft, path);
  } catch (error) {
    throw toWeirError(error, `Cannot write "${path}"`);
  }
}
