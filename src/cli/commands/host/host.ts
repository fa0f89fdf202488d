/** `weir host`: starts and stops this host, and lists and removes the hosts of the cluster. */
import type { Command } from "commander";
import { hostPages, removeHost } from "../../../client/admin/hosts.ts";
import {
  addGroup,
  type CliContext,
  type CommonOptions,
  commandsBelow,
  examplesText,
  outputOf,
} from "../../context.ts";
import { printResult } from "../../format/output.ts";
import { runAgent } from "../../host/agent.ts";
import { HostFiles } from "../../host/files.ts";
import { printTable } from "../../format/listing.ts";
import { chooseLayout, requireRecord } from "../../host/layout.ts";
import { dirOption, foregroundOption, type HostOptions } from "../../host/options.ts";
import { supervise } from "../../host/supervisor.ts";
import { withLeader } from "../cluster/leader.ts";
import { runnerOf, setUpHost } from "./join.ts";
import { printNotice } from "../../progress/progress.ts";

export function registerHost(program: Command, context: CliContext): void {
  const group = addGroup(program, "host", "Manage the hosts that have joined", ["ls", "stop"]);
  const command = commandsBelow(group);
  const local = (name: string, description: string) =>
    group
      .command(name)
      .description(description)
      .option(...dirOption)
      .option("--json", "Print JSON instead of text")
      .addHelpText("after", examplesText(group, [name, `${name} --dir ~/weir`]));
  const filesOf = ({ dir }: HostOptions) => {
    const layout = chooseLayout(context, dir);
    requireRecord(layout);
    return new HostFiles(layout);
  };

  command("ls", "List the hosts, and whether they have the current credentials and settings", [
    "ls",
  ]).action((options: CommonOptions) =>
    withLeader(context, options, async (masters, output) => {
      const hosts = async function* () {
        for await (const page of hostPages(masters))
          for (const { name, address, keys, revision } of page.hosts)
            yield { name, address, certificates: keys, isCurrent: revision >= page.revision };
      };
      await printTable(output, hosts(), {
        headings: ["NAME", "ADDRESS", "ROLES", "FILES"],
        rows: ({ name, address, certificates, isCurrent }) => [
          [
            name,
            address,
            certificates.map(({ role }) => role).join(),
            isCurrent ? "current" : "behind",
          ],
        ],
      });
    }),
  );

  command("remove <name>", "Revoke a host's certificates, remove its master, and free its name", [
    "remove worker-7",
  ])
    .option("--force", "Cut off its worker, together with any unpersisted data")
    .action((name: string, options: CommonOptions & { force?: true }) =>
      withLeader(context, options, async (masters, output) => {
        const roles = (await removeHost(masters, name, options)).keys.map(({ role }) => role);
        const steps = [
          "revoke the join tokens that it has seen (weir join-token ls)",
          ...(roles.includes("master") || roles.includes("worker")
            ? ["replace the cluster secret (weir cert rotate-secret)"]
            : []),
          ...(roles.includes("master") ? ["replace the CA (weir cert rotate-ca)"] : []),
        ];
        const text = `Removed host "${name}"\nUnless you still trust it, ${steps.join(", and ")}`;
        printResult(output, { name, roles }, () => text);
      }),
    );

  local("start", "Start this host's processes, for example after a reboot")
    .option(...foregroundOption)
    .action((options: HostOptions) => {
      filesOf(options);
      return setUpHost(context, options, { prepare: async () => undefined });
    });

  local("stop", "Stop this host's gateway, mount, worker and master, in that order").action(
    async (options: HostOptions) => {
      const failures = await runnerOf(filesOf(options)).stop();
      printResult(outputOf(context, options), { failures }, () => [...failures, "Stopped"]);
      context.setExitCode(failures.length === 0 ? 0 : 1);
    },
  );

  local("run", "Supervise this host's processes until SIGTERM; weir join starts this")
    .option("--agent-only", "Only keep the certificates and the configuration current")
    .action(async (options: HostOptions & { agentOnly?: true }) => {
      const files = filesOf(options);
      const log = (line: string) =>
        printNotice(context.stderr, `${new Date().toISOString()} ${line}`);
      const failures = await (options.agentOnly ? runAgent : supervise)(
        files,
        log,
        context.interruption(),
      );
      context.setExitCode(failures?.length ? 1 : 0);
    });
}
