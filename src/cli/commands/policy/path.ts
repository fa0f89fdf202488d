/** `weir path`: policies on paths. */
import { Argument, type Command, InvalidArgumentError, Option } from "commander";
import { WeirError } from "../../../lib/errors.ts";
import type { Medium } from "../../../rpc/protocol/namespace.ts";
import { type PathPolicy, type PolicyKey, policyKeys } from "../../../rpc/protocol/path-policy.ts";
import { withPaths } from "../../attempt.ts";
import { type CliContext, type CommonOptions, commandsBelow, withClient } from "../../context.ts";
import { answer, durationText, sheet, table } from "../../output.ts";
import { parsePath, showPath } from "../../paths.ts";
import { parseDuration, parseInterval, parseNumber, parseSize, spanText } from "../../units.ts";
import {
  effectiveSheet,
  effectiveValue,
  keyNames,
  policyLines,
  policyValue,
} from "./policy-text.ts";
import { replicasText } from "../fs/file-text.ts";
import {
  orNone,
  type OwnerOptions,
  type PolicyParts,
  setPolicy,
  withOwnerOptions,
} from "./policy-parts.ts";
import { registerQuota } from "./quota.ts";
import { readTypes, writeTypes } from "../fs/type-choices.ts";

type PathCommand = ReturnType<typeof commandsBelow>;

const media = ["MEM", "SSD", "HDD"] as const;
const ttlActions = ["free", "delete"] as const;

export function registerPath(program: Command, context: CliContext): void {
  const path = program
    .command("path")
    .helpCommand(false)
    .description(
      "what is asked of files and of all below a directory: pins, quotas, times to live",
    );
  path.addHelpText(
    "after",
    "\nExamples:\n  $ weir path quota set /data --bytes 10GiB --inodes 1M\n  $ weir path get /data/a.txt",
  );
  const command = commandsBelow(path, "weir path");
  registerReading(command, context);
  registerReplicas(command, context);
  registerSetting(command, context);
  registerSingle(command, context);
  registerClock(command, context);
  registerQuota(path, context);
}

function registerReading(command: PathCommand, context: CliContext): void {
  command("get <path>", "show what holds for a path, and where it is said", ["get /data/a.txt"])
    .option("--own", "only what is said for the path itself")
    .action((path: string, options: CommonOptions & { own?: true }) =>
      withPaths(context, options, { verb: "show", subjects: [path] }, async (client, output) => {
        const at = parsePath(path);
        const { own, effective, replicas } = await client.policies.get(at);
        if (options.own === true) {
          answer(output, { path, ...policyValue(own) }, () =>
            effectiveSheet({ policy: own, sources: [] }, at),
          );
          return;
        }
        answer(output, { path, ...effectiveValue(effective), replicas }, () =>
          effectiveSheet(effective, at, replicas),
        );
      }),
    );
  command("ls [path]", "list the paths that have a policy of their own", ["ls", "ls /data"]).action(
    (path: string | undefined, options: CommonOptions) =>
      withPaths(
        context,
        options,
        { verb: "list", subjects: [path ?? "/"] },
        async (client, output) => {
          const above = parsePath(path ?? "/");
          await client.stat(above);
          const found: { path: string; policy: PathPolicy }[] = [];
          for await (const { path: at, policy } of client.policies.all()) {
            if (isBelow(at, above)) found.push({ path: at, policy });
          }
          found.sort((a, b) => (a.path < b.path ? -1 : 1));
          answer(
            output,
            found.map((each) => ({ path: showPath(each.path), ...policyValue(each.policy) })),
            () =>
              table(
                ["PATH", "KEY", "VALUE"],
                found.flatMap((each) =>
                  policyLines(each.policy).map(([name, value]) => [
                    showPath(each.path),
                    name,
                    value,
                  ]),
                ),
              ),
          );
        },
      ),
  );
}

function registerReplicas(command: PathCommand, context: CliContext): void {
  command(
    "replicas",
    "list files that have fewer copies than policies or their writers asked for, and why",
    ["replicas"],
  ).action((options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const { count, files } = await client.policies.short();
      const shown = files.map((each) => ({ ...each, path: showPath(each.path) }));
      answer(output, { count, files: shown }, () =>
        count === 0
          ? "All files have the copies that they are to have"
          : table(
              ["PATH", "COPIES", "REASON"],
              shown.map(({ path, replicas, reason }) => [path, replicasText(replicas), reason]),
            ),
      );
    }),
  );
}

function isBelow(path: string, above: string): boolean {
  return path !== "" && (above === "/" || path === above || path.startsWith(`${above}/`));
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

function registerSetting(command: PathCommand, context: CliContext): void {
  withOwnerOptions(
    command("set <path>", "set any of the policies of a path; the others stay", [
      "set /scratch --write-type MUST_CACHE --ttl 7d --ttl-action delete",
      "set /data --replication-min 2 --replication-max 3",
      "set /datasets/v1 --immutable",
    ])
      .addOption(
        new Option(
          "--pin [medium]",
          "keep a copy in the tiers, of a medium if one is said",
        ).choices(media),
      )
      .option("--ttl <duration>", "time to live since the last change", parseDuration)
      .addOption(
        new Option(
          "--ttl-action <action>",
          "free drops cached copies, delete removes files",
        ).choices(ttlActions),
      )
      .option(
        "--replication-min <count>",
        "copies that workers are to have, or none",
        orNone(parseNumber),
      )
      .option(
        "--replication-max <count>",
        "copies that workers may have, or none",
        orNone(parseNumber),
      )
      .addOption(
        new Option("-w, --write-type <type>", "of files that are made without one").choices(
          writeTypes,
        ),
      )
      .addOption(
        new Option("--read-type <type>", "whether reads leave copies in the tiers").choices(
          readTypes,
        ),
      )
      .option("-k, --write-replicas <count>", "copies of what is not persisted yet", parseNumber)
      .addOption(
        new Option("--strict-write-replicas <answer>", "fail writes that get fewer copies").choices(
          ["yes", "no"],
        ),
      )
      .option(
        "--sync-interval <duration>",
        "age of what is known of a store, or never",
        parseInterval,
      )
      .option("--immutable", "refuse all changes; mounts then read large files by passthrough")
      .option("--bytes <size>", "quota, or none", orNone(parseSize))
      .option("--inodes <count>", "quota, or none", orNone(parseNumber)),
  ).action((path: string, options: SetOptions) =>
    setTo(context, path, options, policyOf(options), partsOf(options)),
  );
  command("clear <path>", "take policies of a path away: those named, or all", [
    "clear /data",
    "clear /data ttl pin",
  ])
    .argument("[key...]", "which", keysOf, [])
    .action((path: string, keys: PolicyKey[], options: CommonOptions) =>
      withPaths(context, options, { verb: "clear", subjects: [path] }, async (client, output) => {
        await client.policies.clear(parsePath(path), keys);
        const cleared = keys.length === 0 ? "all" : keys.map((key) => keyNames[key]);
        answer(output, { path, cleared }, () => "");
      }),
    );
}

function registerClock(command: PathCommand, context: CliContext): void {
  command("clock", "whether the clock is trusted that times to live go by", [
    "clock",
    "clock --accept",
  ])
    .option("--accept", "take the present time as the right one")
    .action((options: CommonOptions & { accept?: true }) =>
      withClient(context, options, async (client, output) => {
        if (options.accept === true) await client.policies.acceptClock();
        const found = await client.policies.clock();
        answer(output, found, ({ trusted, driftMs, toleranceMs }) =>
          sheet([
            ["trusted", trusted ? "yes" : "no: nothing is deleted by its time to live"],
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

/** A command each for what is asked for most. */
function registerSingle(command: PathCommand, context: CliContext): void {
  command("pin <path>", "keep a copy in the tiers, which is fetched in the background if need be", [
    "pin /models",
    "pin /models MEM",
  ])
    .addArgument(new Argument("[medium]", "of the tiers where copies are to lie").choices(media))
    .action((path: string, medium: Medium | undefined, options: CommonOptions) =>
      withPaths(context, options, { verb: "pin", subjects: [path] }, async (client, output) => {
        await client.policies.set(parsePath(path), { pin: { medium } });
        const workers = (await client.replicas.workers()).filter(({ state }) => state === "live");
        const able = workers.filter(
          ({ tiers }) => medium === undefined || tiers.some((tier) => tier.medium === medium),
        ).length;
        answer(output, { path, pinned: true, medium, workers: able }, () =>
          able > 0
            ? ""
            : `No worker has ${medium ?? "a"} tiers now: copies lie in others until one has`,
        );
      }),
    );
  clearing(command, context, { name: "unpin", key: "pin", text: "let copies be evicted again" });
  command("ttl <path>", "let files end when they are not changed for so long", [
    "ttl /scratch 7d",
    "ttl --action delete /scratch/tmp 12h",
    "ttl /scratch/kept none",
  ])
    .argument("<duration>", "such as 12h or 7d; none takes it away", (text) =>
      text === "none" ? undefined : parseDuration(text),
    )
    .addOption(
      new Option(
        "--action <action>",
        "free drops cached copies of what is persisted, delete removes files, in their store too",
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
          ? clearOf(context, path, options, "ttl")
          : setTo(context, path, options, {
              ttl: { seconds: secondsOf(ttl), action: options.action },
            }),
    );
  command("replication <path>", "how many workers are to have a file's bytes", [
    "replication --min 2 --max 3 /models",
  ])
    .option("--min <count>", "copies there are to be, or none", orNone(parseNumber))
    .option("--max <count>", "copies there may be, or none", orNone(parseNumber))
    .action(async (path: string, options: CommonOptions & ReplicasOptions) => {
      const { min, max } = options;
      if (min === undefined && max === undefined) {
        throw new WeirError(
          "InvalidArgument",
          `Cannot set the replication of "${path}": wanted --min or --max`,
        );
      }
      await setTo(context, path, options, {}, { replication: { min, max } });
    });
  command("write-type <path>", "how files become durable that are made without saying it", [
    "write-type /scratch MUST_CACHE",
  ])
    .addArgument(new Argument("<type>").choices(writeTypes))
    .action((path: string, writeType: (typeof writeTypes)[number], options: CommonOptions) =>
      setTo(context, path, options, { writeType }),
    );
  command("read-type <path>", "whether reads leave copies in the tiers", [
    "read-type /archive NO_CACHE",
  ])
    .addArgument(new Argument("<type>").choices(readTypes))
    .action((path: string, readType: (typeof readTypes)[number], options: CommonOptions) =>
      setTo(context, path, options, { readType }),
    );
  withOwnerOptions(
    command("owner <path>", "whom what is made below belongs to, and its mode", [
      "owner --gid 100 --umask 007 /projects",
    ]),
  ).action((path: string, options: SetOptions) =>
    setTo(context, path, options, {}, { owner: ownerOf(options) }),
  );
}

function clearing(
  command: PathCommand,
  context: CliContext,
  { name, key, text }: { readonly name: string; readonly key: PolicyKey; readonly text: string },
): void {
  command(`${name} <path>`, text, [`${name} /data`]).action(
    (path: string, options: CommonOptions) => clearOf(context, path, options, key),
  );
}

function clearOf(
  context: CliContext,
  path: string,
  options: CommonOptions,
  key: PolicyKey,
): Promise<void> {
  return withPaths(
    context,
    options,
    { verb: "clear", subjects: [path] },
    async (client, output) => {
      await client.policies.clear(parsePath(path), [key]);
      answer(output, { path, cleared: [keyNames[key]] }, () => "");
    },
  );
}

function setTo(
  context: CliContext,
  path: string,
  options: CommonOptions,
  policy: Partial<PathPolicy>,
  parts: PolicyParts = {},
): Promise<void> {
  return withPaths(context, options, { verb: "set", subjects: [path] }, async (client, output) => {
    const own = await setPolicy(client, parsePath(path), policy, parts);
    answer(output, { path, ...policyValue(own) }, () => "");
  });
}

function policyOf(options: SetOptions): Partial<PathPolicy> {
  const { pin, ttl } = options;
  if (ttl === undefined && options.ttlAction !== undefined) {
    throw new WeirError("InvalidArgument", "Cannot set what becomes of files: wanted --ttl too");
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

/** Whole seconds, and no less than one for what is no nothing. */
function secondsOf(durationMs: number): number {
  return Math.ceil(durationMs / 1000);
}

function keysOf(name: string, before: readonly PolicyKey[]): PolicyKey[] {
  const found = policyKeys.find((key) => keyNames[key] === name);
  if (found !== undefined) return [...before, found];
  throw new InvalidArgumentError(`"${name}" is no policy, wanted one of ${allKeys}`);
}

const allKeys = policyKeys.map((key) => keyNames[key]).join(", ");
