/** `weir path quota` and `weir fs quota`: set quotas and show their usage. */
import type { Command } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { Quota, Usage } from "../../../rpc/protocol/namespace.ts";
import { withPaths } from "../../attempt.ts";
import {
  type CliContext,
  type CommonOptions,
  commandsBelow,
  withClient,
  addGroup,
} from "../../context.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { printResult, countText, type Output, table } from "../../format/output.ts";
import { parsePath, showPath } from "../../paths.ts";
import { orNone } from "./policy-parts.ts";
import { setPolicy } from "../../../client/admin/policy-parts.ts";
import { parseNumber, parseSize } from "../../format/units.ts";

/** A directory's quota and current usage. */
interface Limit {
  readonly path: string;
  readonly quota: Quota;
  readonly usage: Usage;
  readonly complete: boolean;
}

interface QuotaOptions {
  readonly bytes?: number | "none";
  readonly inodes?: number | "none";
}

export function registerQuota(parent: Command, context: CliContext): void {
  const quota = addGroup(parent, "quota", "Manage the byte and inode quotas of directories", [
    "set /data --bytes 10GiB",
  ]);
  const command = commandsBelow(quota);
  command("set <path>", "Set a directory's quota; a limit that you omit is unchanged", [
    "set /data --bytes 10GiB --inodes 1M",
    "set /data --inodes none",
  ])
    .option(
      "--bytes <size>",
      "Maximum total file size; none removes the setting",
      orNone(parseSize),
    )
    .option(
      "--inodes <count>",
      "Maximum number of files and directories; none removes the setting",
      orNone(parseNumber),
    )
    .action((path: string, options: CommonOptions & QuotaOptions) =>
      withPaths(context, options, ["limit", path], async (client, output) => {
        const { bytes, inodes } = options;
        if (bytes === undefined && inodes === undefined) {
          throw new WeirError("InvalidArgument", "expected --bytes or --inodes");
        }
        const parts = { quota: { bytes, inodes } };
        const { quota: now } = await setPolicy(client, parsePath(path), {}, parts);
        printResult(output, { path, ...now }, () => "");
      }),
    );
  command("get <path>", "Show the quotas that apply to a path, and their usage", [
    "get /data/a",
  ]).action((path: string, options: CommonOptions) => showQuotas(context, path, options));
  command("ls", "List all quotas and their usage", ["ls"]).action((options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const limits: Limit[] = [];
      for await (const { path, inode, policy } of client.policies.all()) {
        if (policy.quota === undefined || path === "") continue;
        const [found] = await client.policies.usageOf([inode]);
        if (found !== undefined) limits.push({ path, quota: policy.quota, ...found });
      }
      limits.sort((a, b) => (a.path < b.path ? -1 : 1));
      printLimits(output, limits);
    }),
  );
  command("clear <path>", "Remove a directory's quota", ["clear /data"]).action(
    (path: string, options: CommonOptions) =>
      withPaths(context, options, ["clear the quota of", path], async (client, output) => {
        await client.policies.clear(parsePath(path), ["quota"]);
        printResult(output, { path, cleared: ["quota"] }, () => "");
      }),
  );
}

/** Prints the quotas of a path and its ancestors, nearest first. */
export function showQuotas(
  context: CliContext,
  path: string,
  options: CommonOptions,
): Promise<void> {
  return withPaths(context, options, ["show the quotas of", path], async (client, output) => {
    printLimits(output, await limitsOf(client, parsePath(path)));
  });
}

async function limitsOf(client: WeirClient, path: string): Promise<Limit[]> {
  const limits: Limit[] = [];
  for (let at = path; ; at = at.slice(0, Math.max(1, at.lastIndexOf("/")))) {
    const { own } = await client.policies.get(at);
    if (own.quota !== undefined) {
      limits.push({ path: at, quota: own.quota, ...(await client.policies.usage(at)) });
    }
    if (at === "/") return limits;
  }
}

function printLimits(output: Output, limits: readonly Limit[]): void {
  const values = limits.map(({ path, quota, usage, complete }) => ({
    path: showPath(path),
    bytes: quota.bytes,
    usedBytes: usage.bytes,
    inodes: quota.inodes,
    usedInodes: usage.files + usage.directories,
    complete,
  }));
  printResult(output, values, (all) =>
    table(
      ["PATH", "BYTES", "USED", "INODES", "USED"],
      all.map(({ path, bytes, usedBytes, inodes, usedInodes, complete }) => [
        path,
        bytes === undefined ? "-" : bytesText(bytes),
        `${complete ? "" : "at least "}${bytesText(usedBytes)}`,
        inodes === undefined ? "-" : countText(inodes),
        countText(usedInodes),
      ]),
    ),
  );
}
