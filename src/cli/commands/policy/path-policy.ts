/** `weir policy`: shows and sets path policies, such as pinning, replication, quotas and TTLs. */
import { type Command, InvalidArgumentError, Option } from "commander";
import { toApiPath, toApiMessage } from "../../../api/paths.ts";
import { shownPolicy } from "../../../api/policies.ts";
import type { WeirClient } from "../../../client/client.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { Medium } from "../../../rpc/protocol/types/workers.ts";
import { type PathPolicy, type PolicyKey, policyKeys } from "../../../rpc/protocol/path-policy.ts";
import { withPaths } from "../../attempt.ts";
import {
  type CliContext,
  type CommonOptions,
  commandsBelow,
  type AddCommand,
  addGroup,
} from "../../context.ts";
import { printResult, type Output, table } from "../../format/output.ts";
import { parsePath, showPath, isWithin } from "../../paths.ts";
import {
  parseDuration,
  parseInterval,
  parseMode,
  parseNumber,
  parseSize,
  readTypes,
  writeTypes,
} from "../../format/units.ts";
import { effectiveSheet, keyNames, policyLines, printPathPolicy, syncText } from "./policy-text.ts";
import { replicasText } from "../fs/file-text.ts";
import { hasAnyField, type PolicyParts, setPolicy } from "../../../client/admin/policy-parts.ts";
import { registerMigration } from "./migration.ts";
import { skippedLinkLines } from "../../format/links-text.ts";
import { printNotice } from "../../progress/progress.ts";
import { printTable } from "../../format/listing.ts";
import { sortedByPath } from "../../../lib/collections/scratch-database.ts";

const media = ["MEM", "SSD", "HDD"] as const;
const unsearchedHint =
  "Not all of this tree was searched for symbolic links; if any lead out of it, pin their targets too";
const overcommittedHint =
  "The minimums do not fit in the cache, or in a share around them, so they are reduced in proportion; see weir fs shares";
const ttlActions = ["free", "delete"] as const;

export function registerPolicy(program: Command, context: CliContext): void {
  const policy = addGroup(
    program,
    "policy",
    "Manage path policies, such as pins, replication, quotas and TTLs, and migration policies",
    ["set /models --pin --replication-min 2", "get /models/a.bin"],
  );
  const command = commandsBelow(policy);
  registerSetting(command, context);
  registerReading(command, context);
  registerMigration(policy, context);
}

function registerReading(command: AddCommand, context: CliContext): void {
  command("get <path>", "Show a path's effective policies and where they are set", [
    "get /data/a.txt",
  ])
    .addOption(new Option("--own", "Omit inherited policies").conflicts("sync"))
    .option(
      "--sync",
      "Show only a directory's sync interval in effect, and the age of its metadata",
    )
    .action((path: string, options: CommonOptions & { own?: true; sync?: true }) =>
      withPaths(context, options, ["show", path], async (client, output) => {
        const at = parsePath(path);
        if (options.sync === true) {
          const found = await client.policies.syncInterval(at);
          printResult(output, { ...found, setOn: found.setOn && showPath(found.setOn) }, syncText);
          return;
        }
        const { own, effective, replicas, inactive } = await client.policies.get(at);
        const text = options.own
          ? effectiveSheet({ policy: own, sources: [] }, at)
          : effectiveSheet(effective, at, { replicas, inactive });
        await printPathPolicy(output, client, at, text);
      }),
    );
  command("ls [path]", "List the paths that have a policy of their own", [
    "ls /data",
    "ls --under-replicated",
  ])
    .option(
      "--under-replicated",
      "List the files in the whole namespace that lack replicas, and why",
    )
    .action((path: string | undefined, options: CommonOptions & { underReplicated?: true }) =>
      withPaths(context, options, ["list", path ?? "/"], async (client, output) => {
        if (options.underReplicated === true) {
          if (path === undefined) return listUnderReplicated(client, output);
          throw new WeirError("InvalidArgument", "--under-replicated takes no path");
        }
        const above = parsePath(path ?? "/");
        await client.stat(above);
        const found = async function* () {
          for await (const { path: at, policy } of client.policies.all())
            if (isWithin(at, above)) yield { path: at, policy };
        };
        await printTable(output, sortedByPath(found()), {
          headings: ["PATH", "KEY", "VALUE"],
          rows: (each) => policyLines(each.policy).map((line) => [showPath(each.path), ...line]),
          json: (each) => ({ path: toApiPath(each.path), policy: shownPolicy(each.policy) }),
        });
      }),
    );
}

async function listUnderReplicated(client: WeirClient, output: Output): Promise<void> {
  const { count, files } = await client.policies.listUnderReplicated();
  const shown = files.map((each) => ({
    ...each,
    path: showPath(each.path),
    reason: toApiMessage(each.reason),
  }));
  printResult(output, { count, files: shown }, () =>
    count === 0
      ? "No files are under-replicated"
      : table(
          ["PATH", "REPLICAS", "REASON"],
          shown.map(({ path, replicas, reason }) => [path, replicasText(replicas), reason]),
        ),
  );
}

interface SetOptions extends CommonOptions, NonNullable<PolicyParts["owner"]> {
  readonly pin?: true | Medium;
  readonly ttl?: number;
  readonly ttlAction?: (typeof ttlActions)[number];
  readonly replicationMin?: number | "none";
  readonly replicationMax?: number | "none";
  readonly writeType?: (typeof writeTypes)[number];
  readonly readType?: (typeof readTypes)[number];
  readonly writeReplicas?: number;
  readonly strictWriteReplicas?: "yes" | "no";
  readonly immutable?: true;
  readonly trash?: number;
  readonly commitMarkers?: string[];
  readonly syncInterval?: number;
  readonly cacheMin?: number | "none";
  readonly cacheMax?: number | "none";
  readonly quotaBytes?: number | "none";
  readonly quotaInodes?: number | "none";
}

function registerSetting(command: AddCommand, context: CliContext): void {
  const number = orNone(parseNumber);
  command("set <path>", "Set the given policies on a path, leaving the others unchanged", [
    "set /models --pin MEM",
    "set /data --trash 7d",
    "set /teams/vision --cache-min 200GiB --cache-max 1TiB",
    "set /data --replication-min 2 --replication-max 3",
    "set /scratch --write-type MUST_CACHE --ttl 7d --ttl-action delete",
    "set /projects --quota-bytes 10GiB --quota-inodes 1M --gid 100 --umask 007",
  ])
    .optionsGroup("Caching:")
    .addOption(
      new Option(
        "--pin [medium]",
        "Load the files and the targets of links, and keep them cached, optionally on a given medium",
      ).choices(media),
    )
    .addOption(new Option("--read-type <type>", "Whether reads are cached").choices(readTypes))
    .option(
      "--sync-interval <duration>",
      "How long UFS metadata is cached: a duration, always or never",
      parseInterval,
    )
    .option("--ttl <duration>", "Time to live since the last change", parseDuration)
    .addOption(
      new Option(
        "--ttl-action <action>",
        "On expiry, free the cached data (default), or delete the files, also from the UFS",
      ).choices(ttlActions),
    )
    .optionsGroup("Writing:")
    .addOption(
      new Option("-w, --write-type <type>", "Default write type for new files").choices(writeTypes),
    )
    .option("-k, --write-replicas <count>", "Number of replicas of unpersisted data", parseNumber)
    .addOption(
      new Option(
        "--strict-write-replicas <yes|no>",
        "Fail a write if fewer replicas than requested can be stored",
      ).choices(["yes", "no"]),
    )
    .option(
      "--immutable",
      "Make the path read-only; the kernel can then read large files directly (FUSE passthrough)",
    )
    .option(
      "--trash <duration>",
      "Keep deleted files for this long (see weir trash); off overrides an inherited time",
      (text) => (text === "off" ? 0 : parseDuration(text)),
    )
    .option(
      "--commit-markers <names>",
      "Comma-separated names or globs of files that, like _SUCCESS, reach the UFS after the others in their directory; none overrides inherited names",
      (text) => (text === "none" ? [] : text.split(",")),
    )
    .optionsGroup("Limits (none removes one):")
    .option("--replication-min <count>", "Minimum number of replicas", number)
    .option("--replication-max <count>", "Maximum number of replicas", number)
    .option(
      "--cache-min <size>",
      "Share of the cache that other data does not displace",
      orNone(parseShare),
    )
    .option(
      "--cache-max <size>",
      "Maximum share of the cache, within which owners may pin",
      orNone(parseShare),
    )
    .option("--quota-bytes <size>", "Maximum total file size", orNone(parseSize))
    .option("--quota-inodes <count>", "Maximum number of files and directories", number)
    .optionsGroup("Owner and mode of new files (none removes one):")
    .option("--uid <uid>", "Owner", number)
    .option("--gid <gid>", "Group", number)
    .option("--mode <bits>", "Mode bits to set", orNone(parseMode))
    .option("--umask <bits>", "Mode bits to clear", orNone(parseMode))
    .optionsGroup("Options:")
    .action((path: string, options: SetOptions) =>
      withPaths(context, options, ["set", path], async (client, output) => {
        const [policy, parts] = [policyOf(options), partsOf(options)];
        if (
          ![policy, parts.quota, parts.replication, parts.owner, parts.cacheShare].some(hasAnyField)
        ) {
          throw new WeirError("InvalidArgument", "expected a policy, such as --pin or --ttl 7d");
        }
        const links = await setPolicy(client, parsePath(path), policy, parts);
        for (const line of skippedLinkLines(links?.skipped)) printNotice(context.stderr, line);
        if (links?.complete === false) printNotice(context.stderr, unsearchedHint);
        if (await reducesMinimums(client, parsePath(path), options))
          printNotice(context.stderr, overcommittedHint);
        const warning = policy.pin === undefined ? "" : await pinWarning(client, policy.pin.medium);
        await printPathPolicy(output, client, parsePath(path), warning);
      }),
    );
  command("clear <path>", "Remove policies from a path", ["clear /data", "clear /data ttl pin"])
    .argument("[key...]", `Policies to remove, by default all: ${allKeys}`, collectKeys)
    .action((path: string, keys: PolicyKey[], options: CommonOptions) =>
      withPaths(context, options, ["clear", path], async (client, output) => {
        await client.policies.clear(parsePath(path), keys);
        await printPathPolicy(output, client, parsePath(path));
      }),
    );
}

/** Extends a parser to accept `none`. */
function orNone(parse: (text: string) => number): (text: string) => number | "none" {
  return (text) => (text === "none" ? text : parse(text));
}

/** Whoever types 100 means a larger unit, and a share of 100 bytes would evict all of the team's data. */
function parseShare(text: string): number {
  const bytes = parseSize(text);
  if (bytes === 0 || bytes >= 2 ** 20 || /[a-z]/i.test(text)) return bytes;
  throw new InvalidArgumentError(`expected a unit, such as ${text.trim()}GiB or ${text.trim()}MB`);
}

/** Returns whether the limits that were just set leave the share's own minimum, or a nested one, short. */
async function reducesMinimums(client: WeirClient, path: string, options: SetOptions) {
  const [hasMin, hasMax] = [options.cacheMin, options.cacheMax].map(
    (each) => typeof each === "number",
  );
  if (!hasMin && !hasMax) return false;
  const [{ inode }, shares] = await Promise.all([client.stat(path), client.policies.shares()]);
  const own = shares.find(({ id }) => id === inode);
  if (own?.path === undefined) return false;
  return shares.some(
    (each) =>
      each.isOvercommitted &&
      (each === own ? hasMin : hasMax && isWithin(each.path ?? "", own.path!)),
  );
}

/** Returns a warning if no live worker has a tier for a pin, and otherwise an empty string. */
async function pinWarning(client: WeirClient, medium: Medium | undefined): Promise<string> {
  const workers = (await client.replicas.workers()).filter(({ state }) => state === "live");
  const tiers = workers.flatMap((worker) => worker.tiers);
  if (tiers.some((tier) => medium === undefined || tier.medium === medium)) return "";
  return `No worker has ${medium ?? "any"} tiers; other tiers are used until one does`;
}

function policyOf(options: SetOptions): Partial<PathPolicy> {
  const { pin, ttl } = options;
  if (ttl === undefined && options.ttlAction !== undefined) {
    throw new WeirError("InvalidArgument", "--ttl-action needs --ttl");
  }
  return {
    pin: pin === undefined ? undefined : { medium: pin === true ? undefined : pin },
    ttl:
      ttl === undefined
        ? undefined
        : { seconds: secondsOf(ttl), action: options.ttlAction ?? "free" },
    writeType: options.writeType,
    readType: options.readType,
    writeReplicas: options.writeReplicas,
    strictWriteReplicas: options.strictWriteReplicas && options.strictWriteReplicas === "yes",
    immutable: options.immutable,
    trashSeconds: options.trash && secondsOf(options.trash),
    commitMarkers: options.commitMarkers,
    syncIntervalMs: options.syncInterval,
  };
}

function partsOf(options: SetOptions): PolicyParts {
  const { uid, gid, mode, umask } = options;
  return {
    replication: { min: options.replicationMin, max: options.replicationMax },
    quota: { bytes: options.quotaBytes, inodes: options.quotaInodes },
    owner: { uid, gid, mode, umask },
    cacheShare: { minBytes: options.cacheMin, maxBytes: options.cacheMax },
  };
}

/** Rounds up to whole seconds, so that a short TTL does not become zero. */
function secondsOf(durationMs: number): number {
  return Math.ceil(durationMs / 1000);
}

function collectKeys(name: string, before: readonly PolicyKey[] = []): PolicyKey[] {
  const found = policyKeys.find((key) => keyNames[key] === name);
  if (found !== undefined) return [...before, found];
  throw new InvalidArgumentError(`"${name}" is not a policy, expected one of ${allKeys}`);
}

const allKeys = policyKeys.map((key) => keyNames[key]).join(", ");
