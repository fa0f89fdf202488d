/** `weir path`: shows and sets per-path policies, such as pinning, replication, quotas and TTLs. */
import { Argument, type Command, InvalidArgumentError, Option } from "commander";
import { WeirError } from "../../../lib/errors.ts";
import type { Medium } from "../../../rpc/protocol/namespace.ts";
import { type PathPolicy, type PolicyKey, policyKeys } from "../../../rpc/protocol/path-policy.ts";
import { withPaths } from "../../attempt.ts";
import {
  type CliContext,
  type CommonOptions,
  commandsBelow,
  withClient,
  type AddCommand,
  addGroup,
} from "../../context.ts";
import { printResult, durationText, sheet, table } from "../../format/output.ts";
import { parsePath, showPath, isWithin } from "../../paths.ts";
import {
  parseDuration,
  parseInterval,
  parseNumber,
  parseSize,
  spanText,
  readTypes,
  writeTypes,
} from "../../format/units.ts";
import {
  effectiveSheet,
  effectiveValue,
  keyNames,
  policyLines,
  policyValue,
} from "./policy-text.ts";
import { replicasText } from "../fs/file-text.ts";
import { orNone, type OwnerOptions, withOwnerOptions } from "./policy-parts.ts";
import { type PolicyParts, setPolicy } from "../../../client/admin/policy-parts.ts";
import { registerQuota } from "./quota.ts";

const media = ["MEM", "SSD", "HDD"] as const;
const ttlActions = ["free", "delete"] as const;

export function registerPath(program: Command, context: CliContext): void {
  const path = addGroup(
    program,
    "path",
    "Manage path policies such as pins, replication, quotas and TTLs",
    ["quota set /data --bytes 10GiB --inodes 1M", "get /data/a.txt"],
  );
  const command = commandsBelow(path);
  registerReading(command, context);
  registerReplicas(command, context);
  registerSetting(command, context);
  registerShortcuts(command, context);
  registerClock(command, context);
  registerQuota(path, context);
}

function registerReading(command: AddCommand, context: CliContext): void {
  command("get <path>", "Show a path's effective policies and where they are set", [
    "get /data/a.txt",
  ])
    .option("--own", "Omit inherited policies")
    .action((path: string, options: CommonOptions & { own?: true }) =>
      withPaths(context, options, ["show", path], async (client, output) => {
        const at = parsePath(path);
        const { own, effective, replicas } = await client.policies.get(at);
        if (options.own === true) {
          printResult(output, { path, ...policyValue(own) }, () =>
            effectiveSheet({ policy: own, sources: [] }, at),
          );
          return;
        }
        printResult(output, { path, ...effectiveValue(effective), replicas }, () =>
          effectiveSheet(effective, at, replicas),
        );
      }),
    );
  command("ls [path]", "List the paths that have a policy of their own", ["ls", "ls /data"]).action(
    (path: string | undefined, options: CommonOptions) =>
      withPaths(context, options, ["list", path ?? "/"], async (client, output) => {
        const above = parsePath(path ?? "/");
        await client.stat(above);
        const found: { path: string; policy: PathPolicy }[] = [];
        for await (const { path: at, policy } of client.policies.all()) {
          if (isWithin(at, above)) found.push({ path: at, policy });
        }
        found.sort((a, b) => (a.path < b.path ? -1 : 1));
        printResult(
          output,
          found.map((each) => ({ path: showPath(each.path), ...policyValue(each.policy) })),
          () =>
            table(
              ["PATH", "KEY", "VALUE"],
              found.flatMap((each) =>
                policyLines(each.policy).map(([name, value]) => [showPath(each.path), name, value]),
              ),
            ),
        );
      }),
  );
}

function registerReplicas(command: AddCommand, context: CliContext): void {
  command("replicas", "List under-replicated files and the reason for each", ["replicas"]).action(
    (options: CommonOptions) =>
      withClient(context, options, async (client, output) => {
        const { count, files } = await client.policies.listUnderReplicated();
        const shown = files.map((each) => ({ ...each, path: showPath(each.path) }));
        printResult(output, { count, files: shown }, () =>
          count === 0
            ? "No files are under-replicated"
            : table(
                ["PATH", "REPLICAS", "REASON"],
                shown.map(({ path, replicas, reason }) => [path, replicasText(replicas), reason]),
              ),
        );
      }),
  );
}

interface SetOptions extends CommonOptions, OwnerOptions {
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
  readonly syncInterval?: number;
  readonly bytes?: number | "none";
  readonly inodes?: number | "none";
}

function registerSetting(command: AddCommand, context: CliContext): void {
  withOwnerOptions(
    command("set <path>", "Set the given policies on a path, leaving the others unchanged", [
      "set /scratch --write-type MUST_CACHE --ttl 7d --ttl-action delete",
      "set /data --replication-min 2 --replication-max 3",
      "set /datasets/v1 --immutable",
    ])
      .addOption(
        new Option("--pin [medium]", "Keep the data cached, optionally on a given medium").choices(
          media,
        ),
      )
      .option("--ttl <duration>", "Time to live since the last change", parseDuration)
      .addOption(
        new Option(
          "--ttl-action <action>",
          "On expiry, free the cached data or delete the files",
        ).choices(ttlActions),
      )
      .option(
        "--replication-min <count>",
        "Minimum number of replicas; none removes the setting",
        orNone(parseNumber),
      )
      .option(
        "--replication-max <count>",
        "Maximum number of replicas; none removes the setting",
        orNone(parseNumber),
      )
      .addOption(
        new Option("-w, --write-type <type>", "Default write type for new files").choices(
          writeTypes,
        ),
      )
      .addOption(new Option("--read-type <type>", "Whether reads are cached").choices(readTypes))
      .option("-k, --write-replicas <count>", "Number of replicas of unpersisted data", parseNumber)
      .addOption(
        new Option(
          "--strict-write-replicas <yes|no>",
          "Fail a write if fewer replicas than requested can be stored",
        ).choices(["yes", "no"]),
      )
      .option(
        "--sync-interval <duration>",
        "How long UFS metadata is cached: a duration, always or never",
        parseInterval,
      )
      .option(
        "--immutable",
        "Make the path read-only; the kernel can then read large files directly (FUSE passthrough)",
      )
      .option("--bytes <size>", "Byte quota; none removes the setting", orNone(parseSize))
      .option("--inodes <count>", "Inode quota; none removes the setting", orNone(parseNumber)),
  ).action((path: string, options: SetOptions) =>
    runSet(context, path, options, policyOf(options), partsOf(options)),
  );
  command("clear <path>", "Remove policies from a path", ["clear /data", "clear /data ttl pin"])
    .argument("[key...]", "Policies to remove; all if omitted", collectKeys, [])
    .action((path: string, keys: PolicyKey[], options: CommonOptions) =>
      runClear(context, path, options, keys),
    );
}

function registerClock(command: AddCommand, context: CliContext): void {
  command("clock", "Show whether TTL deletion is suspended after a clock jump or a long downtime", [
    "clock",
    "clock --accept",
  ])
    .option("--accept", "Confirm that the leader's clock is correct, and resume TTL deletion")
    .action((options: CommonOptions & { accept?: true }) =>
      withClient(context, options, async (client, output) => {
        if (options.accept === true) await client.policies.acceptClock();
        const found = await client.policies.clock();
        printResult(output, found, ({ trusted, driftMs, toleranceMs }) =>
          sheet([
            ["trusted", trusted ? "yes" : "no: TTL deletion is suspended"],
            ["drift", durationText(Math.abs(driftMs))],
            ["tolerance", spanText(toleranceMs)],
          ]),
        );
      }),
    );
}

interface ReplicasOptions {
  readonly min?: number | "none";
  readonly max?: number | "none";
}

/** Registers shortcut commands for the most common policies. */
function registerShortcuts(command: AddCommand, context: CliContext): void {
  command("pin <path>", "Keep files cached, loading them in the background if necessary", [
    "pin /models",
    "pin /models MEM",
  ])
    .addArgument(new Argument("[medium]", "Storage medium to cache them on").choices(media))
    .action((path: string, medium: Medium | undefined, options: CommonOptions) =>
      withPaths(context, options, ["pin", path], async (client, output) => {
        await client.policies.set(parsePath(path), { pin: { medium } });
        const workers = (await client.replicas.workers()).filter(({ state }) => state === "live");
        const eligible = workers.filter(
          ({ tiers }) => medium === undefined || tiers.some((tier) => tier.medium === medium),
        ).length;
        printResult(output, { path, pinned: true, medium, workers: eligible }, () =>
          eligible > 0
            ? ""
            : `No worker has ${medium ?? "any"} tiers; other tiers are used until one does`,
        );
      }),
    );
  command("unpin <path>", "Allow files to be evicted again", ["unpin /data"]).action(
    (path: string, options: CommonOptions) => runClear(context, path, options, ["pin"]),
  );
  command("ttl <path>", "Expire files that have not changed for a given time", [
    "ttl /scratch 7d",
    "ttl --action delete /scratch/tmp 12h",
    "ttl /scratch/kept none",
  ])
    .argument("<duration>", "Time to live, such as 12h or 7d; none removes it", (text) =>
      text === "none" ? undefined : parseDuration(text),
    )
    .addOption(
      new Option(
        "--action <action>",
        "On expiry, free the cached data of persisted files, or delete files (also from the UFS)",
      )
        .choices(ttlActions)
        .default("free"),
    )
    .action(
      (
        path: string,
        ttl: number | undefined,
        options: CommonOptions & { action: (typeof ttlActions)[number] },
      ) =>
        ttl === undefined
          ? runClear(context, path, options, ["ttl"])
          : runSet(context, path, options, {
              ttl: { seconds: secondsOf(ttl), action: options.action },
            }),
    );
  command("replication <path>", "Set the minimum and maximum number of replicas", [
    "replication --min 2 --max 3 /models",
  ])
    .option(
      "--min <count>",
      "Minimum number of replicas; none removes the setting",
      orNone(parseNumber),
    )
    .option(
      "--max <count>",
      "Maximum number of replicas; none removes the setting",
      orNone(parseNumber),
    )
    .action(async (path: string, options: CommonOptions & ReplicasOptions) => {
      const { min, max } = options;
      if (min === undefined && max === undefined) {
        throw new WeirError(
          "InvalidArgument",
          `Cannot set the replication of "${path}": expected --min or --max`,
        );
      }
      await runSet(context, path, options, {}, { replication: { min, max } });
    });
  command("write-type <path>", "Set how new files under a path are persisted by default", [
    "write-type /scratch MUST_CACHE",
  ])
    .addArgument(new Argument("<type>").choices(writeTypes))
    .action((path: string, writeType: (typeof writeTypes)[number], options: CommonOptions) =>
      runSet(context, path, options, { writeType }),
    );
  command("read-type <path>", "Set whether reads under a path are cached", [
    "read-type /archive NO_CACHE",
  ])
    .addArgument(new Argument("<type>").choices(readTypes))
    .action((path: string, readType: (typeof readTypes)[number], options: CommonOptions) =>
      runSet(context, path, options, { readType }),
    );
  withOwnerOptions(
    command("owner <path>", "Set the default owner and mode for new files under a directory", [
      "owner --gid 100 --umask 007 /projects",
    ]),
  ).action((path: string, options: SetOptions) =>
    runSet(context, path, options, {}, { owner: ownerOf(options) }),
  );
}

function runClear(
  context: CliContext,
  path: string,
  options: CommonOptions,
  keys: PolicyKey[],
): Promise<void> {
  return withPaths(context, options, ["clear", path], async (client, output) => {
    await client.policies.clear(parsePath(path), keys);
    const cleared = keys.length === 0 ? "all" : keys.map((key) => keyNames[key]);
    printResult(output, { path, cleared }, () => "");
  });
}

function runSet(
  context: CliContext,
  path: string,
  options: CommonOptions,
  policy: Partial<PathPolicy>,
  parts: PolicyParts = {},
): Promise<void> {
  return withPaths(context, options, ["set", path], async (client, output) => {
    const own = await setPolicy(client, parsePath(path), policy, parts);
    printResult(output, { path, ...policyValue(own) }, () => "");
  });
}

function policyOf(options: SetOptions): Partial<PathPolicy> {
  const { pin, ttl } = options;
  if (ttl === undefined && options.ttlAction !== undefined) {
    throw new WeirError("InvalidArgument", "Cannot use --ttl-action without --ttl");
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
    syncIntervalMs: options.syncInterval,
  };
}

function partsOf(options: SetOptions): PolicyParts {
  const { replicationMin: min, replicationMax: max, bytes, inodes } = options;
  return { replication: { min, max }, quota: { bytes, inodes }, owner: ownerOf(options) };
}

function ownerOf({ uid, gid, mode, umask }: SetOptions): PolicyParts["owner"] {
  return { uid, gid, mode, umask };
}

/** Rounds up to whole seconds, so that a short TTL does not become zero. */
function secondsOf(durationMs: number): number {
  return Math.ceil(durationMs / 1000);
}

function collectKeys(name: string, before: readonly PolicyKey[]): PolicyKey[] {
  const found = policyKeys.find((key) => keyNames[key] === name);
  if (found !== undefined) return [...before, found];
  throw new InvalidArgumentError(`"${name}" is not a policy, expected one of ${allKeys}`);
}

const allKeys = policyKeys.map((key) => keyNames[key]).join(", ");
