/** `weir fuse`: mounts of this machine. By itself it serves one in the foreground; `mount` does so in the background. */
import { resolve } from "node:path";
import { type Command, Option } from "commander";
import { WeirError } from "../../../lib/errors.ts";
import { settingsOfOptions } from "../../../lib/config/mount-options.ts";
import { type CliContext, type CommonOptions, commandsBelow, outputOf } from "../../context.ts";
import { findConfig, readConfig } from "../../find-config.ts";
import { logOfMount, mountInBackground } from "../../fuse-mounts/background.ts";
import { restartMount } from "../../fuse-mounts/restart.ts";
import { pathInTable, type SeenMount, seenMounts } from "../../fuse-mounts/seen-mount.ts";
import { takeAway } from "../../fuse-mounts/take-away.ts";
import { answer, table } from "../../output.ts";
import { registerMountHelper } from "./mount-helper.ts";
import { readTypes, writeTypes } from "../fs/type-choices.ts";

interface ServeFlags extends CommonOptions {
  readonly mount?: string;
  readonly options?: string;
  readonly writeType?: string;
  readonly readType?: string;
}

interface MountFlags extends CommonOptions {
  readonly options?: string;
  readonly log?: string;
  readonly foreground?: true;
}

const optionsFlag = [
  "-o, --options <options>",
  "as mount(8) has them: ro,allow_other,subdir=/path,uid=1000,…; a wrong one says which there are",
] as const;

export function registerFuse(program: Command, context: CliContext): void {
  const fuse = registerServing(program, context);
  const command = commandsBelow(fuse, "weir fuse");
  command("mount [dir]", "mount the namespace, and serve the mount in the background", [
    "mount /mnt/weir",
    "mount /mnt/data -o ro,subdir=/data,allow_other",
    "mount /mnt/weir --foreground",
  ])
    .option(...optionsFlag)
    .option("--log <file>", "of its process (default: below /var/log/weir, or ~/.local/state/weir)")
    .option("--foreground", "serve it here until SIGTERM, as services do")
    .action(async (dir: string | undefined, options: MountFlags) => {
      const config = findConfig(context, options.config);
      // A wrong option need not wait for a process.
      settingsOfOptions(options.options ?? "");
      const { environment, cwd } = context;
      const mountPoint =
        dir === undefined ? readConfig(context, config).fuse.mountPoint : resolve(cwd, dir);
      const args = [
        ...["--config", config, "--mount", mountPoint],
        ...(options.options === undefined ? [] : ["--options", options.options]),
      ];
      if (options.foreground === true) {
        await context.runPart("fuse", args);
        return;
      }
      const log = resolve(cwd, options.log ?? logOfMount(mountPoint, environment));
      const signal = context.interruption();
      const ready = await mountInBackground({ args, log, environment, signal });
      answer(
        outputOf(context, options),
        { ...ready, log },
        ({ mountPoint, transport, pid }) =>
          `READY: mounted at ${mountPoint} (${transport} transport, process ${String(pid)}, log ${log})`,
      );
    });
  command("umount <dir>", "take a mount away, once what was written there is published", [
    "umount /mnt/weir",
    "umount --lazy /mnt/weir",
  ])
    .option("--lazy", "also from under programs that use it: they get errors then")
    .action(async (dir: string, options: CommonOptions & { readonly lazy?: true }) => {
      const directory = await pathInTable(context.cwd, dir);
      const mount = (await seenMounts()).findLast((each) => each.directory === directory);
      if (mount === undefined) {
        throw new WeirError(
          "NotFound",
          `Cannot unmount "${dir}": no mount of Weir is there; \`weir fuse list\` shows where there are some`,
        );
      }
      await takeAway(mount, { lazy: options.lazy === true });
      answer(outputOf(context, options), { directory }, () => `Unmounted ${directory}`);
    });
  command(
    "restart [dir]",
    "replace a mount's process with the installed release, failing no call",
    ["restart", "restart /mnt/weir"],
  ).action(async (dir: string | undefined, options: CommonOptions) => {
    const path = dir ?? readConfig(context, findConfig(context, options.config)).fuse.mountPoint;
    const directory = await pathInTable(context.cwd, path);
    const pid = await restartMount(directory);
    const text = `Restarted the mount at ${directory} (process ${String(pid)})`;
    answer(outputOf(context, options), { directory, pid }, () => text);
  });
  command("list", "show the mounts of Weir on this machine, and whether they answer", [
    "list",
    "list --json",
  ]).action(async (options: CommonOptions) => {
    answer(outputOf(context, options), await seenMounts(), mountsText);
  });
  registerMountHelper(command, context);
}

/** `weir fuse` without a further word. */
function registerServing(program: Command, context: CliContext): Command {
  return program
    .command("fuse")
    .description("mount the namespace and serve the mount in the foreground, until SIGTERM")
    .enablePositionalOptions()
    .option(
      "-c, --config <file>",
      "configuration (default: $WEIR_CONFIG, ./weir.yaml, ./.weir/weir.yaml)",
    )
    .option("--json", "accepted as everywhere; the log is JSON lines anyway")
    .option("-m, --mount <dir>", "mount point (default: fuse.mountPoint of the configuration)")
    .option(...optionsFlag)
    .addOption(
      new Option(
        "-w, --write-type <type>",
        "how files become durable that are made on the mount (default: client.writeType)",
      ).choices(writeTypes),
    )
    .addOption(
      new Option(
        "-r, --read-type <type>",
        "whether what is read there is kept by workers (default: client.readType)",
      ).choices(readTypes),
    )
    .addHelpText(
      "after",
      `
Policies of paths (weir path write-type, read-type) come before both.

Examples:
  $ weir fuse --config weir.yaml --mount /mnt/weir
  $ weir fuse --mount /mnt/scan --read-type NO_CACHE
  $ weir fuse mount /mnt/weir -o ro`,
    )
    .action((options: ServeFlags) =>
      context.runPart("fuse", [
        ...["--config", findConfig(context, options.config)],
        ...(options.mount === undefined ? [] : ["--mount", options.mount]),
        ...(options.options === undefined ? [] : ["--options", options.options]),
        ...(options.writeType === undefined ? [] : ["--write-type", options.writeType]),
        ...(options.readType === undefined ? [] : ["--read-type", options.readType]),
      ]),
    );
}

/** The mounts as people read them; below, what to do about those that do not answer. */
export function mountsText(mounts: readonly SeenMount[]): string {
  const rows = mounts.map(({ directory, cluster, transport, pid, state }) => [
    ...[directory, cluster ?? "-", transport ?? "-", pid === undefined ? "-" : String(pid)],
    state,
  ]);
  const hints = mounts.flatMap(({ directory, state, hint }) =>
    hint === undefined ? [] : [`${directory} is ${state}. To clean up: ${hint}\n`],
  );
  return table(["DIRECTORY", "CLUSTER", "TRANSPORT", "PROCESS", "STATE"], rows) + hints.join("");
}
