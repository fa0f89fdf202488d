/** The commands of `weir` as one program: parsing, help, and how a run ends in an exit status. */
import { Command, CommanderError } from "commander";
import { exitCodeOf, toWeirError } from "../lib/errors.ts";
import { registerBackup } from "./commands/cluster/backup.ts";
import { registerCluster } from "./commands/cluster/cluster.ts";
import { registerDestroy } from "./commands/cluster/destroy.ts";
import { registerFs } from "./commands/fs/fs.ts";
import { registerFsck } from "./commands/cluster/fsck.ts";
import { registerFuse } from "./commands/fuse/fuse.ts";
import { registerJournal } from "./commands/cluster/journal.ts";
import { registerLineage } from "./commands/lineage/lineage.ts";
import { registerParts } from "./commands/cluster/servers.ts";
import { registerPath } from "./commands/policy/path.ts";
import { registerPolicy } from "./commands/policy/policy.ts";
import { registerRun } from "./commands/lineage/run.ts";
import { registerStart } from "./commands/cluster/start.ts";
import { registerStatus } from "./commands/cluster/status.ts";
import { registerStop } from "./commands/cluster/stop.ts";
import { registerTree } from "./commands/policy/tree.ts";
import { registerWorkers } from "./commands/cluster/workers.ts";
import type { CliContext } from "./context.ts";
import { showMessage } from "./paths.ts";

const usageExitCode = 64;

/** The program with all its commands. */
export function buildProgram(context: CliContext, version: string): Command {
  const program = new Command("weir")
    .description("One namespace and one POSIX mount over many stores")
    .version(version, "-V, --version", "print the version")
    .helpCommand(false)
    // `weir fuse` has options of its own, and those of `weir fuse mount` are not among them.
    .enablePositionalOptions()
    .showSuggestionAfterError();
  registerStart(program, context);
  registerStop(program, context);
  registerDestroy(program, context);
  registerStatus(program, context);
  registerParts(program, context);
  registerFuse(program, context);
  registerFs(program, context);
  registerPath(program, context);
  registerPolicy(program, context);
  registerTree(program, context);
  registerRun(program, context);
  registerLineage(program, context);
  registerCluster(program, context);
  registerWorkers(program, context);
  registerBackup(program, context);
  registerJournal(program, context);
  registerFsck(program, context);
  program.addHelpText(
    "after",
    `
Examples:
  $ weir start --tour              bring up a cluster on this machine and show what it does
  $ weir status                    who leads, which workers live, where it is mounted
  $ weir fs mount /data file:///srv/data --read-only
  $ weir fs ls /data
  $ weir run --in /data/a.txt --out /b.txt -- sort -o {out} {in}`,
  );
  forEach(program, (command) => {
    command.exitOverride().configureOutput({
      writeOut: (text) => void context.stdout.write(text),
      writeErr: (text) => void context.stderr.write(text),
      outputError: (text, write) => {
        const [first = "", ...hints] = text.trim().split("\n");
        const hint = hints.length === 0 ? "" : ` ${hints.join(" ")}`;
        write(
          `Cannot run weir: ${first.replace(/^error: /, "")}${hint} (see ${pathOf(command)} --help)\n`,
        );
      },
    });
  });
  return program;
}

/** Runs the program with `args` (without node and script); resolves with the exit status. */
export async function runProgram(
  context: CliContext,
  version: string,
  args: readonly string[],
): Promise<number> {
  let exitCode = 0;
  const program = buildProgram({ ...context, setExitCode: (code) => (exitCode = code) }, version);
  try {
    await program.parseAsync([...args], { from: "user" });
    return exitCode;
  } catch (error) {
    if (error instanceof CommanderError) return error.exitCode === 0 ? 0 : usageExitCode;
    const failure = toWeirError(error, "Cannot go on");
    context.stderr.write(`${showMessage(failure.message)}\n`);
    return exitCodeOf[failure.code];
  }
}

function forEach(command: Command, visit: (command: Command) => void): void {
  visit(command);
  for (const below of command.commands) forEach(below, visit);
}

function pathOf(command: Command): string {
  return command.parent === null ? command.name() : `${pathOf(command.parent)} ${command.name()}`;
}
