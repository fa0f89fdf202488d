/** `weir slurm`: a cluster for the length of a Slurm job. */
import type { Command } from "commander";
import { addGroup, type CliContext, examplesText } from "../../context.ts";
import { parseDuration } from "../../format/units.ts";
import type { RunWeir } from "../../slurm/host.ts";
import { type JobOptions, runJob } from "../../slurm/job.ts";
import { runNode } from "../../slurm/node.ts";
import { collectPairs } from "../mounts/ufs-options.ts";

const statuses = `
The command gets the mount point in $WEIR_MOUNT, a configuration in
$WEIR_CONFIG, and a temporary directory in $WEIR_SCRATCH. These paths are the
same on all nodes. The exit status is 74 if data was not persisted, 124 if the
time limit ended the command, and otherwise that of the command.`;

export function registerSlurm(program: Command, context: CliContext, runWeir: RunWeir): void {
  const example = "run --root /shared/data -- srun python train.py";
  const group = addGroup(program, "slurm", "Run a cluster for the length of a Slurm job", [
    example,
  ]);
  group
    .command("run")
    .description("Start a cluster on the job's nodes, run a command, persist all data, and stop")
    .argument("<command...>", "The program and its arguments")
    .passThroughOptions()
    .requiredOption(
      "--root <uri>",
      'Storage for "/": a directory that all nodes share, or a bucket',
    )
    .option("--root-option <key=value>", "As for weir cluster create", collectPairs)
    .option("--settings <file>", "Settings for all nodes, in the format of weir.yaml")
    .option(
      "--scratch <dir>",
      "A directory on each node's own disk (default: $SLURM_TMPDIR, $TMPDIR or /tmp)",
    )
    .option(
      "--reserve <duration>",
      "End the command this long before the time limit, to persist its data (default: a quarter of the time, at most 10min)",
      parseDuration,
    )
    .option("--host <address>", "This node's address on the network to use (default: detected)")
    .option("--no-fuse", "Start no mounts; programs use weir:// paths or the CLI")
    .addHelpText("after", `${statuses}\n${examplesText(group, [example])}`)
    .action((command: string[], options: JobOptions) =>
      runJob({ context, runWeir }, command, options),
    );
  group
    .command("node", { hidden: true })
    .description("Serve on this node until standard input ends; weir slurm run starts this")
    .action(() => runNode({ context, runWeir }));
}
