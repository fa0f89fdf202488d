/** `weir fs`: registers the file system commands. Uploads and downloads are in transfer.ts. */
import { fstatSync } from "node:fs";
import { createHash } from "node:crypto";
import { StringDecoder } from "node:string_decoder";
import { type Command, Option } from "commander";
import { locationsOf } from "../../../api/files.ts";
import { bytesOf } from "../../../client/by-path/file-streams.ts";
import { WeirError } from "../../../lib/errors.ts";
import {
  type CliContext,
  type CommonOptions,
  withActingAs,
  withClient,
  commandsBelow,
  type AddCommand,
  addGroup,
  writeStdout,
  forListing,
} from "../../context.ts";
import { withPaths, forEachOperand } from "../../attempt.ts";
import { type Output, printResult, jsonText } from "../../format/output.ts";
import { parsePath } from "../../paths.ts";
import { parseReplicas, parseSize, writeTypes } from "../../format/units.ts";
import { registerAcls, registerXattrs } from "./attributes.ts";
import { registerCaching } from "../policy/load-free-persist.ts";
import { registerCacheShares } from "../policy/cache-shares.ts";
import { registerQuota } from "../policy/quota.ts";
import { registerFiles } from "./files.ts";
import { registerUsage } from "./usage.ts";
import {
  fileJson,
  type ListFlags,
  listTo,
  locationsText,
  type StateOfFile,
  statusSheet,
} from "./file-text.ts";
import { registerMounts } from "../mounts/mounts.ts";
import { registerMkdirMvRm } from "./mkdir-mv-rm.ts";
import { registerLinksAndDevices } from "./ln-mknod.ts";
import { registerOwners } from "./owners.ts";
import { registerRestore } from "./restore.ts";
import { registerSync } from "../mounts/sync.ts";
import {
  getFile,
  getTree,
  localBytes,
  putStream,
  putTree,
  type WriteOptions,
  transferredText,
} from "./transfer.ts";
import { withProgress } from "../../progress/progress.ts";
import { readingTask } from "../../progress/tasks.ts";
import type { WeirClient } from "../../../client/client.ts";
import { listedName, printParts } from "../../format/listing.ts";

export function registerFs(program: Command, context: CliContext): void {
  const fs = addGroup(
    program,
    "fs",
    "Manage files, directories and under file system (UFS) mounts",
    ["ls /", "put report.csv /reports/today.csv"],
  );
  const below = commandsBelow(fs);
  const command: AddCommand = (...args) => withActingAs(below(...args));
  fs.commandsGroup("Files and directories:");
  registerReading(command, context);
  registerWriting(command, context);
  registerMkdirMvRm(command, context);
  registerRestore(command, context);
  registerFiles(command, context);
  registerLinksAndDevices(command, context);
  fs.commandsGroup("Owners, permissions and attributes:");
  registerOwners(command, context);
  registerXattrs(command, context);
  registerAcls(command, context);
  fs.commandsGroup("Under file systems (UFS):");
  registerMounts(command, context);
  registerSync(command, context);
  fs.commandsGroup("Caching and persistence:");
  registerCaching(command, context);
  fs.commandsGroup("Space usage:");
  registerUsage(command, context);
  registerQuota(command, context);
  registerCacheShares(command, context);
}

function registerReading(command: AddCommand, context: CliContext): void {
  command("ls [path]", "List a directory, sorted by name in byte order", [
    "ls /",
    "ls --recursive /data",
    "ls --json /data",
  ])
    .option("-r, --recursive", "List subdirectories recursively")
    .option(
      "-l, --long",
      'Also fetch the mode, owner and time of S3 objects, which may otherwise show as "?"',
    )
    .action((path: string | undefined, options: CommonOptions & ListFlags) =>
      withPaths(forListing(context), options, ["list", path ?? "/"], (client, output) =>
        listTo(output, client, parsePath(path ?? "/"), options),
      ),
    );
  command("cat <path...>", "Print the contents of files", [
    "cat /data/a.txt",
    "cat --tail 4KiB /logs/today.log",
  ])
    .option("--head <size>", "Print only the first bytes of each file", parseSize)
    .addOption(
      new Option("--tail <size>", "Print only the last bytes")
        .argParser(parseSize)
        .conflicts("head"),
    )
    .action((paths: string[], options: CommonOptions & { head?: number; tail?: number }) =>
      withClient(context, options, async (client, output) => {
        const reading = (path: string) => ["read", path] as const;
        await forEachOperand(context, paths, reading, async (path) => {
          const at = parsePath(path);
          const { head, tail } = options;
          const length = head ?? tail;
          if (!output.json && length === undefined) return copyOut(context, client, at);
          // Open first: a job's output has its size only once the open has computed it.
          const handle = await client.open(at);
          const { size } = handle.status;
          const offset = Math.max(0, size - (tail ?? size));
          const chunks = bytesOf(handle, { offset, length: length ?? size });
          if (output.json) await printParts(output, contentJson({ path, offset, size }, chunks));
          else for await (const chunk of chunks) await writeStdout(context, chunk);
        });
      }),
    );
  command(
    "get <path> <local>",
    "Copy a file, or a whole tree, to the local disk (- is standard output)",
    ["get /data/a.txt a.txt", "get --recursive /data ./data"],
  )
    .option("-r, --recursive", "Copy directories recursively")
    .action((path: string, local: string, options: CommonOptions & { recursive?: true }) =>
      withPaths(context, options, ["get", path, "as", local], async (client, output) => {
        const from = parsePath(path);
        if (local === "-") {
          await copyOut(context, client, from);
          return;
        }
        const status = await client.stat(from, { follow: true });
        if (status.kind === "directory" && options.recursive !== true) {
          throw new WeirError("IsDirectory", "it is a directory; use --recursive");
        }
        const task = readingTask("Downloading", client, () => [from]);
        const done = await withProgress(context, options, task, (progress) =>
          status.kind === "directory"
            ? getTree(client, from, local, progress)
            : getFile(client, from, status, local, progress),
        );
        printResult(output, done, transferredText);
      }),
    );
  command("stat <path>", "Show the metadata of a file or directory", [
    "stat /data/a.txt",
    "stat --locations /data/a.txt",
  ])
    .option("--locations", "Show the workers that hold the file, and its path in the UFS")
    .action((path: string, options: CommonOptions & { locations?: true }) =>
      withPaths(context, options, ["show", path], async (client, output) => {
        if (options.locations === true) return showLocations(client, output, path);
        const at = parsePath(path);
        const status = await client.stat(at);
        const { replicas, refusal }: StateOfFile =
          status.kind === "file" ? await client.policies.get(at) : {};
        printResult(output, { ...fileJson(at, status), replicas, ufsError: refusal }, () =>
          statusSheet(path, status, { replicas, refusal }),
        );
      }),
    );
  command("checksum <path>", "Read a file through Weir and print its SHA-256", [
    "checksum /data/a.txt",
  ]).action((path: string, options: CommonOptions) =>
    withPaths(context, options, ["read", path], async (client, output) => {
      const hash = createHash("sha256");
      const at = parsePath(path);
      const task = readingTask("Reading", client, () => [at]);
      await withProgress(context, options, task, async (progress) => {
        for await (const chunk of progress.count(client.readFile(at))) hash.update(chunk);
      });
      const sha256 = hash.digest("hex");
      output.write(
        `${output.json ? jsonText({ path, sha256 }) : `${sha256}  ${listedName(output, path)}`}\n`,
      );
    }),
  );
}

function registerWriting(command: AddCommand, context: CliContext): void {
  const writing = (each: Command) =>
    each
      .addOption(
        new Option(
          "-w, --write-type <type>",
          "How the file is persisted (default: as set with weir policy, otherwise client.writeType)",
        ).choices(writeTypes),
      )
      .option(
        "-k, --write-replicas <count>",
        "Replicas to hold until the file is persisted (default: client.writeReplicas)",
        parseReplicas,
      );
  writing(
    command(
      "put <local> <path>",
      "Copy a local file, or a whole tree, into the namespace (- is standard input)",
      [
        "put report.csv /reports/today.csv",
        "put --recursive ./data /data",
        "put --write-type CACHE_THROUGH report.csv /reports/today.csv",
      ],
    ),
  )
    .option("-r, --recursive", "Copy directories recursively")
    .action(
      (local: string, path: string, options: CommonOptions & WriteOptions & { recursive?: true }) =>
        withPaths(context, options, ["put", local, "at", path], async (client, output) => {
          const to = parsePath(path);
          const total = async (signal: AbortSignal) =>
            local === "-" ? undefined : localBytes(local, signal);
          const task = { label: "Uploading", unit: "bytes", total };
          const done = await withProgress(context, options, task, (progress) =>
            local === "-"
              ? putStream(client, progress.count(context.stdin), to, options)
              : putTree(client, local, to, options, progress),
          );
          printResult(output, done, transferredText);
        }),
    );
}

/** Yields `fields` and the content as one JSON object, in parts: a string cannot hold every file. */
async function* contentJson(fields: object, chunks: AsyncIterable<Uint8Array>) {
  const encoder = new StringDecoder("base64");
  let start = `${jsonText(fields).slice(0, -1)},"base64":"`;
  for await (const chunk of chunks) {
    yield start + encoder.write(chunk);
    start = "";
  }
  yield `${start}${encoder.end()}"}\n`;
}

async function showLocations(client: WeirClient, output: Output, path: string): Promise<void> {
  const at = parsePath(path);
  const { kind } = await client.stat(at, { follow: true });
  if (kind !== "file") throw new WeirError("InvalidArgument", `it is a ${kind}, expected a file`);
  const layout = await client.replicas.locations(at);
  const locations = locationsOf(layout, { offset: 0, length: Infinity });
  printResult(output, locations, () => locationsText(locations, layout.workers));
}

/**
 * Writes a file to standard output. Shows progress only if standard error is a terminal and
 * standard output is redirected to a file, so that it never mixes with the content.
 */
async function copyOut(context: CliContext, client: WeirClient, path: string): Promise<void> {
  const copy = async (source: AsyncIterable<Uint8Array>) => {
    for await (const chunk of source) await writeStdout(context, chunk);
  };
  const { fd } = context.stdout;
  const isShown = context.stderr.isTTY === true && fd !== undefined && fstatSync(fd).isFile();
  if (!isShown) return copy(client.readFile(path));
  const task = readingTask("Reading", client, () => [path]);
  return withProgress(context, {}, task, (progress) => copy(progress.count(client.readFile(path))));
}
