/** `weir fs mount|unmount|update-mount|mounts`: manage the table of UFS mounts. */
import { type Command, InvalidArgumentError, Option } from "commander";
import type { Mount } from "../../../api/schemas/mounts.ts";
import { mountOf } from "../../../api/storage.ts";
import type { MountChanges } from "../../../client/admin/mount-options.ts";
import { partsOf, toWeirError, WeirError } from "../../../lib/errors.ts";
import type { Problem } from "../../../rpc/protocol/problems.ts";
import { withPaths } from "../../attempt.ts";
import { type CliContext, type CommonOptions, withClient, type AddCommand } from "../../context.ts";
import { defaultOwnerLines } from "./default-owner.ts";
import { registerSavings } from "./savings.ts";
import { printResult, countOf, table } from "../../format/output.ts";
import { parseTime } from "../../format/units.ts";
import { parsePath } from "../../paths.ts";
import { layerChangesFrom, layersFrom, splitOptions, type LayerChangeFlags } from "./layers.ts";
import { hubOptions, hubUriOf, unusedGlobLines } from "./hub-options.ts";
import { selectionOptions } from "../../../lib/commit-files.ts";
import { collectPairs, collectUfsOptions, ufsOptions } from "./ufs-options.ts";
import { redactUri } from "../../../lib/redact-uri.ts";
import { ageText } from "../../../lib/units.ts";
import { withProgress } from "../../progress/progress.ts";
import { persistingTask } from "../../progress/tasks.ts";
import { fromApiPath } from "../../../api/paths.ts";
import type { WeirClient } from "../../../client/client.ts";
import { awaitIndex, type SourceFlags, sourceOf, withSourceOptions } from "./data-set.ts";

interface UfsFlags {
  readonly option?: Record<string, string>;
  readonly optionFile?: string;
}

interface MountFlags extends CommonOptions, UfsFlags, SourceFlags {
  readonly background?: true;
  readonly readOnly?: true;
  readonly immutable?: true;
  readonly asOf?: Date;
  readonly shared?: true;
  readonly private?: true;
  readonly overlap?: true;
  readonly layer?: Record<string, string>;
  readonly write?: string;
  readonly readOnlyLayer?: readonly string[];
}

interface UpdateFlags extends CommonOptions, UfsFlags, LayerChangeFlags {
  readonly background?: true;
  readonly readOnly?: true;
  readonly readWrite?: true;
  readonly immutable?: true;
  readonly mutable?: true;
  readonly acceptDisks?: true;
  readonly shared?: true;
  readonly private?: true;
  readonly overlap?: true;
}

const immutableHelp =
  'Declare a data set: read-only, private, indexed once, and changed only by "weir fs sync"';
const backgroundHelp = "Do not wait for a data set's index; weir data-set ls shows the progress";

export function registerMounts(command: AddCommand, context: CliContext): void {
  const mountCommand = withUfsOptions(
    command(
      "mount <path> [uri]",
      "Mount a UFS (file:///directory, s3://bucket/prefix, hf://owner/model, https://host/path), or a union of several with --layer",
      [
        "mount /data file:///srv/data --read-only",
        "mount /images s3://training/images --immutable",
        "mount /train s3://training/images --from-list s3://training/train.txt",
        "mount /images-march s3://training/images --as-of 2026-03-01T14:30:00Z",
        "mount /gpt2 hf://openai-community/gpt2@main --option 'include=*.json,*.txt,*.safetensors'",
        "mount /photos s3://photos --option endpoint=http://127.0.0.1:7480 --option-file photos.options",
        "mount /photos s3://photos --option accessKey=@env:ACCESS_KEY --option secretKey=@env:SECRET_KEY",
        "mount /open s3://public-data --read-only --option anonymous=true",
        "mount /vault s3://vault --option sse=aws:kms --option storageClass=STANDARD_IA",
        "mount /lake gs://lake/tables --option serviceAccountKey=@file:key.json",
        "mount /logs az://logs --option account=contoso --option accountKey=@env:AZURE_KEY",
        "mount /data --layer hot=file:///fast --layer cold=s3://bucket --write hot --option-file cold.options",
      ],
    ),
  );
  withSourceOptions(mountCommand)
    .option(
      "--layer <name=uri>",
      "Add a layer to a union mount (repeatable, highest priority first); configure it with --option NAME.KEY=VALUE",
      collectPairs,
    )
    .option("--write <name>", "Layer of the union mount that receives writes")
    .option("--read-only-layer <name>", "Never modify this layer (repeatable)", collectNames)
    .option("--read-only", "Reject all changes under the mount")
    .option("--immutable", immutableHelp)
    .option("--background", backgroundHelp)
    .option(
      "--as-of <time>",
      'Show a versioned S3 bucket as it was, as a private data set: a date, an ISO 8601 time (local without a zone), "2h ago" or now',
      parseTime,
    )
    .addOption(
      new Option(
        "--shared",
        "For a data set, admit all users, subject to file permissions",
      ).conflicts("private"),
    )
    .option(
      "--private",
      "Allow access only to you and the superuser (default: file permissions apply)",
    )
    .option(
      "--overlap",
      "Allow mounting storage that another mount also covers; neither mount sees the other's changes",
    )
    .action((path: string, uri: string | undefined, options: MountFlags) => {
      const layerNames = Object.keys(options.layer ?? {});
      const source = redactUri(uri ?? (layerNames.length === 0 ? "a UFS" : layerNames.join("+")));
      return withPaths(context, options, ["mount", source, "at", path], async (client, output) => {
        const immutable = options.immutable === true;
        const readOnly = immutable || options.readOnly === true;
        const { asOf } = options;
        const shared = options.private ? false : options.shared;
        const rights = {
          readOnly,
          immutable,
          asOf,
          source: sourceOf(options),
          shared,
          overlap: options.overlap === true,
        };
        const typed = ufsOptions(context, options.option ?? {}, options.optionFile);
        const implied = hubOptions(uri, typed, context.environment);
        const given = { ...implied.options, ...typed };
        if ((uri === undefined) === (options.layer === undefined)) {
          throw new WeirError(
            "InvalidArgument",
            "expected either an address, such as file:///srv/data, or --layer",
          );
        }
        // A read-only mount of such an address is an ordinary one over HTTP.
        const isWritable = !readOnly && rights.source === undefined;
        const hubUri = isWritable ? hubUriOf(uri ?? "", context.environment) : undefined;
        if (hubUri !== undefined) {
          const reason = `that is a web address on the Hugging Face Hub. Hint: mount ${hubUri}`;
          throw new WeirError("InvalidArgument", reason);
        }
        if (uri === undefined) {
          const { own, layered } = splitOptions(given);
          const layers = layersFrom(options.layer!, options.readOnlyLayer ?? [], layered);
          await client.mounts.addUnion(parsePath(path), {
            ...rights,
            options: own,
            layers,
            writeLayer: options.write,
          });
        } else {
          await client.mounts.add(parsePath(path), uri, { ...rights, options: given });
        }
        const mount = mountOf(await client.mounts.get(parsePath(path)));
        const owners = await defaultOwnerLines(mount);
        const time = asOf === undefined ? "" : ` as of ${asOf.toISOString()}`;
        const notes = mount.immutable
          ? await dataSetLines(context, options, client, mount)
          : owners;
        printResult(output, mount, () => [
          `Mounted ${source}${time} at ${path}`,
          ...implied.notes,
          ...notes,
        ]);
      });
    });
  withUfsOptions(
    command("update-mount <path>", "Change a mount while it is in use", [
      "update-mount /photos --option accessKey=@env:ACCESS_KEY --option secretKey=@env:SECRET_KEY",
      "update-mount /photos --unset sessionToken",
      "update-mount /photos --option uid=1000 --option gid=1000 --option fileMode=0664",
      "update-mount /photos --option maxBytesPerSecond=200MB --option maxRequestsPerSecond=1k",
      "update-mount /data --read-only",
      "update-mount /data --read-write --shared",
      "update-mount /data --add-layer archive=file:///archive --order hot,cold,archive",
    ]),
  )
    .option("--unset <key>", "Remove a UFS option (repeatable)", collectNames)
    .option("--read-only", "Reject all changes under the mount")
    .addOption(new Option("--read-write", "Allow changes under the mount").conflicts("readOnly"))
    .addOption(new Option("--immutable", immutableHelp).conflicts(["mutable", "readWrite"]))
    .option("--background", backgroundHelp)
    .option("--mutable", "Undo --immutable; the mount stays read-only without --read-write")
    .addOption(
      new Option("--shared", "Allow access to all users, subject to file permissions").conflicts(
        "private",
      ),
    )
    .option("--private", "Allow access only to the mount's owner and the superuser")
    .option("--overlap", "Allow this mount to cover storage that another mount also covers")
    .option(
      "--accept-disks",
      "Use the disks that a local UFS is on now, after replacing or removing one",
    )
    .option("--add-layer <name=uri>", "Add a layer with the lowest priority", collectPairs)
    .option("--remove-layer <name>", "Remove a layer; its files stay in the UFS", collectNames)
    .option("--order <names>", "Comma-separated layers, highest priority first", (text: string) =>
      text.split(","),
    )
    .action((path: string, options: UpdateFlags) =>
      withPaths(context, options, ["update the mount at", path], async (client, output) => {
        const at = parsePath(path);
        const set = ufsOptions(context, options.option ?? {}, options.optionFile);
        const unset = options.unset ?? [];
        const mount = (await client.mounts.all()).find((each) => each.path === at);
        const layerFlags = options.addLayer ?? options.removeLayer ?? options.order;
        if (mount !== undefined && mount.layers === undefined && layerFlags !== undefined) {
          throw new WeirError("InvalidArgument", `"${mount.uri}" is not a union and has no layers`);
        }
        const layers =
          mount?.layers === undefined ? undefined : layerChangesFrom(mount, options, set);
        const readOnly = options.readWrite ? false : options.readOnly;
        const immutable = options.mutable ? false : options.immutable;
        const shared = options.private ? false : options.shared;
        const count = Object.keys(set).length + unset.length;
        const { acceptDisks } = options;
        if (
          (readOnly ?? immutable ?? shared ?? layers ?? acceptDisks) === undefined &&
          count === 0
        ) {
          throw new WeirError(
            "InvalidArgument",
            "nothing to change, expected an option such as --read-only",
          );
        }
        const changes = {
          readOnly,
          immutable,
          shared,
          layers,
          ...(acceptDisks && { acceptDisks }),
          ...(options.overlap === true ? { overlap: true } : {}),
          ...(mount?.layers === undefined ? { set, unset } : ownOf(set, unset)),
        };
        await withProgress(context, options, { label: "Updating", unit: "entries" }, (progress) =>
          client.mounts.update(at, changes, (done) => progress.update({ done })),
        );
        const selects = selectionOptions.some((key) => key in set || unset.includes(key));
        const mayBuild =
          immutable === true || ((shared === true || selects) && mount?.immutable === true);
        const updated = (output.json || mayBuild) && mountOf(await client.mounts.get(at));
        const notes =
          updated && mayBuild ? await dataSetLines(context, options, client, updated) : [];
        printResult(output, updated, () => [`Updated the mount at ${path}`, ...notes]);
      }),
    );
  command("unmount <path>", "Remove a mount; its files stay in the UFS", [
    "unmount /data",
    "unmount /data --force",
  ])
    .option("--force", "Discard unpersisted data and changes, for a UFS that is gone for good")
    .action((path: string, options: CommonOptions & { readonly force?: true }) =>
      withPaths(context, options, ["unmount", path], async (client, output) => {
        const force = options.force === true;
        const at = parsePath(path);
        const discarded = await withProgress(context, options, persistingTask(client, at), () =>
          client.mounts.remove(at, { force }),
        );
        const lost =
          discarded === 0 ? "" : `, and discarded ${countOf(discarded, "unpersisted change")}`;
        printResult(output, { discarded }, () => [`Unmounted ${path}${lost}`]);
      }),
    );
  command("mounts", "List the UFS mounts and their health", ["mounts"]).action(
    (options: CommonOptions) =>
      withClient(context, options, async (client, output) => {
        const [all, problems] = await Promise.all([client.mounts.all(), client.problems()]);
        printResult(output, all.map(mountOf), (mounts) => mountsText(mounts, problems));
      }),
  );
  registerSavings(command, context);
}

/** Waits for a data set's index, and says what it has and who may read it. */
async function dataSetLines(
  context: CliContext,
  options: CommonOptions & { readonly background?: true },
  client: WeirClient,
  mount: Mount,
): Promise<string[]> {
  const { path, shared } = mount;
  const stays = (thrown: unknown) => {
    const { code, message } = toWeirError(thrown, "Cannot index it");
    const hint = `it is mounted all the same; see weir data-set ls ${path}, and retry with weir fs sync`;
    throw new WeirError(code, `${partsOf(message).reason}; ${hint}`, { cause: thrown });
  };
  const hint = `Only you can read this data set. To share it: weir fs update-mount ${path} --shared`;
  const index = options.background
    ? []
    : [
        await awaitIndex(context, options, client, fromApiPath(path)).catch(stays),
        ...(await unusedGlobLines(client, mount).catch(stays)),
      ];
  return shared ? index : [...index, hint];
}

/**
 * Returns the option changes for a union mount as a whole, leaving out per-layer options, which are
 * named `LAYER.KEY`.
 */
function ownOf(
  set: Readonly<Record<string, string>>,
  unset: readonly string[],
): Pick<MountChanges, "set" | "unset"> {
  return { set: splitOptions(set).own, unset: unset.filter((key) => !key.includes(".")) };
}

function mountsText(mounts: readonly Mount[], problems: readonly Problem[]): string {
  return table(
    ["PATH", "UFS", "ACCESS", "HEALTH", "OPTIONS"],
    mounts.flatMap((mount) => [
      [
        mount.path,
        mount.uri,
        accessText(mount),
        healthText(
          mount.unhealthy,
          problems.filter(({ mountId }) => mountId === mount.id),
        ),
        optionsText(mount.options),
      ],
      ...(mount.layers ?? []).map(({ name, uri, readOnly, options }) => [
        `  ${name}`,
        uri,
        readOnly ? "read-only" : name === mount.writeLayer ? "write layer" : "read-write",
        healthText(mount.unhealthy.filter(({ layer }) => layer === name)),
        optionsText(options),
      ]),
    ]),
  );
}

function accessText({ asOf, immutable, readOnly, shared, generationOf: of }: Mount): string {
  const live = of
    ? `generation ${of.number} of ${of.path}`
    : immutable
      ? "immutable"
      : readOnly
        ? "read-only"
        : "read-write";
  const changes = asOf === undefined ? live : `as of ${asOf}`;
  return shared ? changes : `${changes}, private`;
}

function optionsText(options: Mount["options"]): string {
  return Object.entries(options)
    .map(([key, value]) => `${key}=${value}`)
    .join(" ");
}

/** Describes whether the workers can reach a mount's UFS. */
function healthText(unhealthy: Mount["unhealthy"], problems: readonly Problem[] = []): string {
  const [worst] = [...unhealthy].sort((a, b) => b.forMs - a.forMs);
  if (worst === undefined) {
    const kinds = problems.map(({ kind }) => kind).join(", ");
    return problems.length === 0 ? "ok" : `${kinds}: see weir status`;
  }
  const workers = unhealthy.map(({ worker }) => String(worker)).join(", ");
  return `unreachable from worker ${workers} for ${ageText(worst.forMs)}: ${worst.reason}`;
}

function withUfsOptions(command: Command): Command {
  return command
    .option(
      "-o, --option <key=value>",
      "UFS option (repeatable); give credentials as @env:NAME or @file:PATH",
      collectUfsOptions,
    )
    .option(
      "--option-file <file>",
      "Read key=value options from a file, which hides secrets from ps",
    );
}

function collectNames(name: string, before: readonly string[] = []): readonly string[] {
  if (name === "" || name.includes("="))
    throw new InvalidArgumentError("expected a name without a value");
  return [...before, name];
}
