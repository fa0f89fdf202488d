/** `weir policy migration`: rules that move files between the layers of a union mount. */
import type { Command } from "commander";
import { dataPolicyOf } from "../../../api/policies.ts";
import type { DataPolicyInfo, Migration } from "../../../rpc/protocol/types/tree-ops.ts";
import { withPaths } from "../../attempt.ts";
import {
  type CliContext,
  type CommonOptions,
  commandsBelow,
  withClient,
  addGroup,
} from "../../context.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { type Output, printResult, sheet, table } from "../../format/output.ts";
import { parsePath, showPath } from "../../paths.ts";
import { parseDuration, parseSize } from "../../format/units.ts";
import { spanText } from "../../../lib/units.ts";
import { backgroundOption, limitOption } from "./load-free-persist.ts";
import { followTreeOp } from "./data-jobs.ts";
import { detailsText, progressText, timeText } from "./data-job-text.ts";
import { fromText } from "../../../client/path-names.ts";

interface SetOptions extends CommonOptions {
  readonly from: string;
  readonly to: string;
  readonly copy?: true;
  readonly olderThan?: number;
  readonly pattern?: string;
  readonly minSize?: number;
  readonly every?: number;
  /** Maximum migration rate, in bytes per second. */
  readonly limit?: number;
}

interface RunOptions extends CommonOptions {
  readonly dryRun?: true;
  readonly background?: true;
  /** Bytes per second. Overrides the policy's limit. */
  readonly limit?: number;
}

export function registerMigration(parent: Command, context: CliContext): void {
  const group = addGroup(
    parent,
    "migration",
    "Move or copy files between the layers of a union mount (weir fs mount --layer), by age, name or size",
    ["set cool /data --from hot --to cold --older-than 30d --every 1d", "run cool --dry-run"],
  );
  const command = commandsBelow(group);

  command("set <name> <path>", "Create or update a migration policy for a directory tree", [
    "set cool /data --from hot --to cold --older-than 30d --every 1d",
    "set archive /data/logs --from hot --to cold --pattern '**/*.log' --copy",
  ])
    .requiredOption("--from <layer>", "Source layer")
    .requiredOption("--to <layer>", "Target layer")
    .option("--copy", "Copy files instead of moving them")
    .option(
      "--older-than <duration>",
      "Select files last modified at least this long ago",
      parseDuration,
    )
    .option("--pattern <glob>", "Select files whose relative path matches: *, **, ?, [a-z]")
    .option("--min-size <size>", "Select files of at least this size", parseSize)
    .option(...limitOption)
    .option("--every <duration>", "Run at this interval (default: only on demand)", parseDuration)
    .action((name: string, path: string, options: SetOptions) =>
      withPaths(context, options, ["set policy", name, "for", path], async (client, output) => {
        const policy = { migration: migrationOf(options), everyMs: options.every };
        await client.dataPolicies.set(name, parsePath(path), policy);
        printPolicy(output, await client.dataPolicies.get(name));
      }),
    );
  command("ls [name]", "List the migration policies, or show one with its recent runs", [
    "ls",
    "ls cool",
  ]).action((name: string | undefined, options: CommonOptions) =>
    withClient(context, options, async ({ dataPolicies }, output) => {
      if (name === undefined) {
        const policies = await dataPolicies.all();
        printResult(output, policies.map(dataPolicyOf), () => listText(policies));
      } else printPolicy(output, await dataPolicies.get(name));
    }),
  );
  command("rm <name>", "Delete a migration policy and cancel its current run", ["rm cool"]).action(
    (name: string, options: CommonOptions) =>
      withPaths(context, options, ["delete policy", name], async (client, output) => {
        await client.dataPolicies.delete(name);
        printResult(output, { name }, () => `Deleted policy ${name}`);
      }),
  );

  command("run <name>", "Run a migration policy now and wait for it to finish", [
    "run cool --dry-run",
    "run cool --limit 50MB --background",
  ])
    .option("--dry-run", "Show the matching files without migrating them")
    .option(...limitOption)
    .option(...backgroundOption)
    .action((name: string, options: RunOptions) =>
      withPaths(context, options, ["run policy", name], async (client, output) => {
        const started = await client.dataPolicies.run(name, {
          isDryRun: options.dryRun === true,
          bytesPerSecond: options.limit,
        });
        const isBackground = options.background === true;
        await followTreeOp(context, { client, output, isBackground }, started);
      }),
    );
}

function migrationOf(options: SetOptions): Migration {
  const pattern = options.pattern && fromText(options.pattern);
  return {
    from: options.from,
    to: options.to,
    keep: options.copy === true,
    olderThanMs: options.olderThan,
    pattern,
    atLeastBytes: options.minSize,
    bytesPerSecond: options.limit,
  };
}

function printPolicy(output: Output, policy: DataPolicyInfo): void {
  printResult(output, dataPolicyOf(policy), () => policySheet(policy));
}

function pathText({ path }: DataPolicyInfo): string {
  return path === undefined ? "(removed)" : showPath(path);
}

/** Describes a migration rule in one line. */
function ruleText({ migration }: DataPolicyInfo): string {
  const { from, to, keep, olderThanMs, pattern, atLeastBytes, bytesPerSecond } = migration;
  const conditions = [
    ...(olderThanMs === undefined ? [] : [`older than ${spanText(olderThanMs)}`]),
    ...(pattern === undefined ? [] : [`named ${showPath(pattern)}`]),
    ...(atLeastBytes === undefined ? [] : [`of ${bytesText(atLeastBytes)} or more`]),
    ...(bytesPerSecond === undefined ? [] : [`${bytesText(bytesPerSecond)}/s`]),
  ];
  return [`${keep ? "copy" : "move"} ${from} → ${to}`, ...conditions].join(", ");
}

function listText(policies: readonly DataPolicyInfo[]): string {
  return table(
    ["NAME", "PATH", "RULE", "EVERY", "NEXT RUN", "LAST RUN"],
    policies.map((each) => {
      const last = each.runs.at(-1);
      const lastText = last === undefined ? "-" : `${timeText(last.endedAt)} ${progressText(last)}`;
      return [
        each.name,
        pathText(each),
        ruleText(each),
        each.everyMs === undefined ? "-" : spanText(each.everyMs),
        each.nextRunAt === undefined ? "-" : timeText(each.nextRunAt),
        each.running === undefined ? lastText : `data job ${each.running} running`,
      ];
    }),
  );
}

function policySheet(policy: DataPolicyInfo): string {
  const head = sheet([
    ["policy", policy.name],
    ["path", pathText(policy)],
    ["rule", ruleText(policy)],
    ["every", policy.everyMs === undefined ? "on demand" : spanText(policy.everyMs)],
    ["next run", policy.nextRunAt && timeText(policy.nextRunAt)],
    ["running", policy.running],
  ]);
  const runs = policy.runs.map((run) => {
    const kind = run.isDryRun ? "dry run" : run.state;
    return `${timeText(run.endedAt)}  ${kind}: ${progressText(run)}\n${detailsText(run, run)}`;
  });
  return runs.length === 0 ? head : `${head}\nRuns:\n${runs.join("")}`;
}
