/** `weir data-set`: list, name, mount, compare and roll back the generations of a data set. */
import { resolve } from "node:path";
import { type Command, Option } from "commander";
import { generationsOf } from "../../../api/data-sets.ts";
import type { DataSet } from "../../../api/schemas/data-sets.ts";
import type { WeirClient } from "../../../client/client.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import type { Generation, IndexSource } from "../../../rpc/protocol/data-sets.ts";
import { withPaths } from "../../attempt.ts";
import { addGroup, type CliContext, type CommonOptions, commandsBelow } from "../../context.ts";
import {
  countOf,
  countText,
  joinParts,
  printResult,
  table,
  jsonText,
} from "../../format/output.ts";
import { parsePath, showPath } from "../../paths.ts";
import { withProgress } from "../../progress/progress.ts";
import { listedName, printLines } from "../../format/listing.ts";
import { printable } from "../../../lib/printable.ts";
import { generationsName, stablePathOf } from "../../../lib/stable-paths.ts";
import { readerLines } from "./generation-readers.ts";

export interface SourceFlags {
  readonly fromList?: string;
  readonly fromInventory?: string;
}

type Flags = CommonOptions & { readonly generation?: string };

const marks = { added: "A", changed: "M", removed: "D" };

export function registerDataSet(program: Command, context: CliContext): void {
  const group = addGroup(
    program,
    "data-set",
    "List, name, mount, compare and roll back the generations of a data set",
    ["ls /images", "name /images v1"],
  );
  const command = commandsBelow(group);

  command("ls <path>", "List the generations of a data set, their readers and its running build", [
    "ls /images",
  ]).action((path: string, options: CommonOptions) =>
    withPaths(context, options, ["list the generations of", path], async (client, output) => {
      const list = await client.dataSets.generations(parsePath(path), { withUsers: true });
      printResult(output, generationsOf(list), generationsText);
    }),
  );

  command(
    "rollback <path> [generation]",
    "Make an earlier generation current (default: the previous one)",
    ["rollback /models/gpt2", "rollback /images v1"],
  )
    .option(
      "--force",
      "Go on even if the UFS keeps no versions, and some files exist only in the cache",
    )
    .action((path: string, wanted: string | undefined, options: CommonOptions & { force?: true }) =>
      withPaths(context, options, ["roll back", path], async (client, output) => {
        const { generation, ...rest } = await client.dataSets.rollBack(
          parsePath(path),
          wanted,
          options,
        );
        printResult(output, { number: generation.number, ...rest }, ({ number }) => [
          `Generation ${number} of ${path} is current, until ${rest.isSyncing ? "the running sync ends" : "the next sync"}`,
          ...readerLines(rest.readers),
        ]);
      }),
    );

  command(
    "close <path> <generation>",
    "Let only the creator and administrators read an earlier generation",
    ["close /images 3"],
  ).action((path: string, generation: string, options: CommonOptions) =>
    withPaths(context, options, ["close a generation of", path], async (client, output) => {
      const { number } = await client.dataSets.close(parsePath(path), generation);
      printResult(output, { number }, () => [`Closed generation ${number} of ${path}`]);
    }),
  );

  command("name <path> <name>", "Name a generation, which keeps it after a sync", [
    "name /images v1",
    "name /images march --generation 3",
  ])
    .option("--generation <number>", "The generation to name (default: the current one)")
    .action((path: string, name: string, options: Flags) =>
      withPaths(context, options, ["name a generation of", path], async (client, output) => {
        const { number } = await client.dataSets.name(parsePath(path), name, options.generation);
        printResult(output, { number, name }, () => [
          `Named generation ${number} of ${path} "${name}"`,
        ]);
      }),
    );

  command("unname <path> <name>", "Remove a generation's name; it goes once nothing uses it", [
    "unname /images v1",
  ]).action((path: string, name: string, options: CommonOptions) =>
    withPaths(context, options, ["remove a name of", path], async (client, output) => {
      const { number } = await client.dataSets.unname(parsePath(path), name);
      printResult(output, { number }, () => [`Generation ${number} of ${path} has no name now`]);
    }),
  );

  command(
    "mount <path> <generation> <at>",
    "Mount a generation beside the current one; weir fs unmount removes it",
    ["mount /images v1 /images-v1"],
  )
    .option("--shared", "Let all users read it (default: only you and the superuser)")
    .action(
      (path: string, generation: string, at: string, options: CommonOptions & { shared?: true }) =>
        withPaths(
          context,
          options,
          ["mount a generation of", path, "at", at],
          async (client, output) => {
            await client.dataSets.mount(parsePath(path), generation, parsePath(at), {
              shared: options.shared === true,
            });
            printResult(output, { path: at }, () => [
              `Mounted generation ${generation} of ${path} at ${at}, ${options.shared ? "for all users" : "only for you"}`,
            ]);
          },
        ),
    );

  command(
    "diff <path> <from> [to]",
    "List the files that were added (A), changed (M) or removed (D) between two generations",
    ["diff /images v1", "diff /images 3 4"],
  ).action((path: string, from: string, to: string | undefined, options: CommonOptions) =>
    withPaths(context, options, ["compare the generations of", path], (client, output) =>
      printLines(output, client.dataSets.compare(parsePath(path), from, to), ({ kind, key }) =>
        output.json
          ? jsonText({ change: kind, path: showPath(key) })
          : `${marks[kind]} ${listedName(output, showPath(key))}`,
      ),
    ),
  );

  command("files <path>", "List all files below a directory of a data set, without walking it", [
    "files /images/train",
    "files /images --generation v1",
  ])
    .option(
      "--generation <generation>",
      "The number or name of a generation (default: the current one)",
    )
    .action((path: string, options: Flags) =>
      withPaths(context, options, ["list the files of", path], async (client, output) => {
        const files = await client.dataSets.fileList(parsePath(path), options.generation);
        // Ordinary paths would open the current generation, whichever was listed.
        const isStable =
          options.generation !== undefined || path.split("/").includes(generationsName);
        const stable = stablePathOf("", files.generation);
        await printLines(output, files, (file) => {
          const shown = showPath(isStable ? file.path : file.path.replace(stable, ""));
          return output.json
            ? jsonText({ path: shown, size: file.size })
            : listedName(output, shown);
        });
      }),
    );
}

function generationsText({ generations, readers, build, error }: DataSet): string {
  const rows = generations.map((each) => [
    String(each.number),
    each.name ?? "-",
    new Date(each.sealedAtMs).toISOString().replace(/\.\d+/, ""),
    countText(each.files),
    bytesText(each.bytes),
    joinParts([
      each.isCurrent && "current",
      each.isClosed === true && "closed",
      each.readByJob !== undefined && `read by job ${each.readByJob}`,
      each.skipped > 0 && `${countText(each.skipped)} left out`,
      each.commit !== undefined && `commit ${each.commit}`,
      each.source !== undefined && `from ${each.source.uri}`,
      each.damage !== undefined && `damaged: ${each.damage}`,
    ]),
  ]);
  const state = build
    ? `Building: ${countOf(build.files, "file")} so far${build.error ? `; ${build.error}` : ""}`
    : error && `The last build has failed: ${error}`;
  return [
    table(["GENERATION", "NAME", "BUILT", "FILES", "SIZE", "NOTES"], rows),
    ...readerLines(readers),
    state && printable(state),
  ]
    .filter(Boolean)
    .join("\n");
}

export function withSourceOptions(command: Command): Command {
  return command
    .addOption(
      new Option(
        "--from-list <uri>",
        "Index only the files in this list of relative paths, one per line; the workers read it",
      ).conflicts("fromInventory"),
    )
    .option(
      "--from-inventory <uri>",
      "Index the objects in the S3 Inventory (CSV) with this manifest.json",
    );
}

/** A local path becomes a URI, which works if the workers see the same file. */
export function sourceOf({ fromList, fromInventory }: SourceFlags): IndexSource | undefined {
  const given = fromList ?? fromInventory;
  if (given === undefined) return undefined;
  const uri = given.includes("://") ? given : `file://${resolve(given)}`;
  return { kind: fromList === undefined ? "inventory" : "list", uri };
}

/** Shows the progress of a data set's build, and describes its generation. */
export async function awaitIndex(
  context: CliContext,
  options: CommonOptions,
  client: WeirClient,
  at: string,
) {
  const signal = context.interruption();
  const generation = await withProgress(
    context,
    options,
    { label: "Indexing", unit: "files" },
    (progress) =>
      client.dataSets.wait(at, { signal, onProgress: (done) => progress.update({ done }) }),
  );
  return generationText(generation);
}

export function generationText({ number, files, bytes, skipped, commit }: Generation): string {
  const of = commit === undefined ? "" : `, from commit ${commit}`;
  const left = `; left out ${countOf(skipped, "entry", "entries")} with a private mode, a special type or an invalid name`;
  return `Generation ${number} has ${countOf(files, "file")} with ${bytesText(bytes)}${of}${skipped > 0 ? left : ""}`;
}
