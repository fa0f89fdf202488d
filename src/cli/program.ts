/** Assembles the `weir` commands and maps their errors to exit statuses. */
import { Command, CommanderError } from "commander";
import { exitCodeOf, toWeirError } from "../lib/errors.ts";
import { registerBackup } from "./commands/cluster/backup.ts";
import { registerCert } from "./commands/cluster/cert.ts";
import { registerCluster } from "./commands/cluster/cluster.ts";
import { registerDestroy } from "./commands/cluster/destroy.ts";
import { registerBench } from "./commands/diagnose/bench.ts";
import { registerDoctor } from "./commands/diagnose/doctor.ts";
import { registerStats } from "./commands/diagnose/stats.ts";
import { registerTop } from "./commands/diagnose/top.ts";
import { registerFs } from "./commands/fs/fs.ts";
import { registerFsck } from "./commands/cluster/fsck.ts";
import { registerFuse } from "./commands/fuse/fuse.ts";
import { registerJournal } from "./commands/cluster/journal.ts";
import { registerLineage } from "./commands/lineage/lineage.ts";
import { registerServers } from "./commands/cluster/servers.ts";
import { registerWriteback } from "./commands/mounts/writeback.ts";
import { registerPolicy } from "./commands/policy/path-policy.ts";
import { registerRepro } from "./commands/lineage/repro.ts";
import { registerRun } from "./commands/lineage/run.ts";
import { registerStart } from "./commands/cluster/start.ts";
import { registerLogs } from "./commands/cluster/logs.ts";
import { registerStatus } from "./commands/cluster/status.ts";
import { registerStop } from "./commands/cluster/stop.ts";
import { registerDataJobs } from "./commands/policy/data-jobs.ts";
import { registerLogin } from "./commands/cluster/login.ts";
import { registerUsers } from "./commands/cluster/users.ts";
import { registerWorkers } from "./commands/cluster/workers.ts";
import { type CliContext, fullName, commandsBelow } from "./context.ts";
import { groupByTask } from "./help.ts";
import { registerCompletion } from "./completion/command.ts";
import { translateOperands } from "./path-operands.ts";
import { registerDashboard } from "./commands/cluster/dashboard.ts";
import { registerHost } from "./commands/host/host.ts";
import { registerJoin } from "./commands/host/join.ts";
import { registerJoinToken } from "./commands/host/join-token.ts";
import { registerSlurm } from "./commands/host/slurm.ts";
import { registerTrash } from "./commands/fs/trash.ts";
import { registerDataSet } from "./commands/mounts/data-set.ts";
import { errorText } from "./format/error-text.ts";
import { printable } from "../lib/printable.ts";

const usageExitCode = 64;

export function buildProgram(context: CliContext, version: string): Command {
  const program = new Command("weir")
    .description("Access many storage systems through one cached namespace and POSIX mount")
    .version(version, "-V, --version", "Print the version")
    .helpOption("-h, --help", "Show this help")
    .helpCommand(false)
    // Lets `weir kubernetes` pass options on to its component.
    .enablePositionalOptions()
    .showSuggestionAfterError();
  registerStart(program, context);
  registerStop(program, context);
  registerDestroy(program, context);
  registerFs(program, context);
  registerFuse(program, context);
  registerPolicy(program, context);
  registerDataSet(program, context);
  registerTrash(program, context);
  registerDataJobs(program, context);
  registerWriteback(program, context);
  registerRun(program, context);
  registerRepro(commandsBelow(program), context);
  registerLineage(program, context);
  registerStatus(program, context);
  registerDashboard(program, context);
  registerDoctor(program, context);
  registerStats(program, context);
  registerTop(program, context);
  registerBench(program, context);
  registerJoin(program, context);
  registerJoinToken(program, context);
  registerHost(program, context);
  registerServers(program, context);
  registerCluster(program, context);
  registerWorkers(program, context);
  registerLogs(program, context);
  registerCert(program, context);
  registerLogin(program, context);
  registerUsers(program, context);
  registerBackup(program, context);
  registerJournal(program, context);
  registerFsck(program, context);
  registerSlurm(program, context, (inner, args) =>
    buildProgram(inner, version).parseAsync(args, { from: "user" }),
  );
  registerCompletion(program, context);
  program.hook("preAction", (_, command) => translateOperands(context, command));
  groupByTask(program);
  forEach(program, (command) => {
    command.exitOverride().configureOutput({
      writeOut: (text) => void context.stdout.write(text),
      writeErr: (text) => void context.stderr.write(text),
      outputError: (text, write) => {
        const [first = "", ...hints] = text.trim().split("\n");
        const hint = hints.length === 0 ? "" : ` ${hints.join(" ")}`;
        const reason = printable(first.replace(/^error: /, "") + hint);
        write(`Cannot run weir: ${reason} (see ${fullName(command)} --help)\n`);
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
    const failure = toWeirError(error, "Cannot continue");
    context.stderr.write(`${errorText(failure)}\n`);
    return exitCodeOf[failure.code];
  }
}

function forEach(command: Command, visit: (command: Command) => void): void {
  visit(command);
  for (const below of command.commands) forEach(below, visit);
}
