/**
 * `mount -t weir` and lines of /etc/fstab: mount(8) looks for a program /sbin/mount.weir, which `install-helper` writes and which
 * calls `weir fuse helper`.
 */
import { chmodSync, existsSync, renameSync, writeFileSync } from "node:fs";
import { isAbsolute, resolve } from "node:path";
import { toWeirError } from "../../../lib/errors.ts";
import { settingsOfMasters, settingsOfOptions } from "../../../lib/config/mount-options.ts";
import {
  type CliContext,
  type CommonOptions,
  type commandsBelow,
  outputOf,
} from "../../context.ts";
import { findConfig } from "../../find-config.ts";
import { logOfMount, mountInBackground } from "../../fuse-mounts/background.ts";
import { answer } from "../../output.ts";
import { shellWord } from "../../shell-word.ts";
import { argumentsOf } from "../../start/programs.ts";

/** Where a machine has its configuration: mount(8) runs in no directory of ours. */
const machineConfig = "/etc/weir/weir.yaml";

/** What mount(8) passes on, `SPEC DIR [-sfnv] [-N NAMESPACE] [-o OPTIONS] [-t TYPE]`. */
interface HelperFlags extends CommonOptions {
  readonly sloppy?: true;
  readonly fake?: true;
  readonly verbose?: true;
  readonly options?: string;
}

export function registerMountHelper(
  command: ReturnType<typeof commandsBelow>,
  context: CliContext,
): void {
  command("install-helper [file]", "as root: have `mount -t weir` and /etc/fstab work", [
    "install-helper",
    "install-helper /usr/local/sbin/mount.weir",
  ]).action((file: string | undefined, options: CommonOptions) => {
    const path = resolve(context.cwd, file ?? "/sbin/mount.weir");
    installHelper(path);
    answer(
      outputOf(context, options),
      { path },
      () => `Wrote ${path}. Next: mount -t weir ${machineConfig} /mnt/weir`,
    );
  });
  command("helper <spec> <dir>", "what mount(8) calls, with a configuration file or masters", [
    `helper ${machineConfig} /mnt/weir -o ro`,
    "helper master-1:19998,master-2:19998 /mnt/weir",
  ])
    .option("-s, --sloppy", "pass over options that are not known")
    .option("-f, --fake", "check, and do not mount")
    .option("-n", "without /etc/mtab, which is not written anyway")
    .option("-v, --verbose", "say what was done")
    .option("-N <namespace>", "accepted: mount(8) has changed to it already")
    .option("-t <type>", "accepted: there is one")
    .option("-o, --options <options>", "as for `weir fuse mount`")
    .action(async (spec: string, dir: string, options: HelperFlags) => {
      const sloppy = options.sloppy === true;
      const directory = resolve(context.cwd, dir);
      const from = sourceOf(context, spec, options.config);
      settingsOfOptions(options.options ?? "", sloppy);
      if (options.fake === true) return;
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
      answer(outputOf(context, options), ready, () => `weir: ${spec} mounted on ${directory}`);
    });
}

/** The arguments that say which cluster is meant: a file by its path, `weir` for this machine's, or masters. */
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

/** A script that finds this very program, and this very node, whatever the PATH of mount(8). */
function installHelper(path: string): void {
  const program = [process.execPath, ...argumentsOf("cli")].map(shellWord).join(" ");
  const draft = `${path}.new`;
  try {
    // mount(8) has meanings of its own for what a helper ends with: 1, used wrongly; 32, not mounted.
    const status = "case $? in 0) exit 0 ;; 64 | 78) exit 1 ;; *) exit 32 ;; esac";
    writeFileSync(draft, `#!/bin/sh\n${program} fuse helper "$@"\n${status}\n`);
    chmodSync(draft, 0o755);
    renameSync(draft, path);
  } catch (error) {
    throw toWeirError(error, `Cannot write "${path}"`);
  }
}
