/** `weir fs head|tail|test|touch|cp`: equivalents of the POSIX tools. */
import { type Command, Option } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { attempt } from "../../attempt.ts";
import { type CliContext, type CommonOptions, withClient } from "../../context.ts";
import { eachInTurn } from "../../each-path.ts";
import { printResult, bytesText, countOf } from "../../output.ts";
import { parsePath } from "../../paths.ts";
import { parseSize } from "../../units.ts";
import { copyTree } from "./copy-tree.ts";
import { type Move, resolveMoveTargets } from "./names.ts";
import type { WriteOptions } from "./transfer.ts";

type FsCommand = (name: string, description: string, examples: readonly string[]) => Command;

const shownBytes = 1024;

export function registerFiles(command: FsCommand, context: CliContext): void {
  registerHeadAndTail(command, context);
  registerTest(command, context);
  command("touch <path...>", "Create empty files, or update the timestamps of existing ones", [
    "touch /data/done",
  ])
    .option("--no-create", "Do not create missing files")
    .action((paths: string[], options: CommonOptions & { create: boolean }) =>
      withClient(context, options, async (client, output) => {
        const touching = (path: string) => ({ verb: "touch", subjects: [path] });
        await eachInTurn(context, paths, touching, (path) =>
          touch(client, parsePath(path), options.create),
        );
        printResult(output, { touched: paths }, () => "");
      }),
    );
  command("cp <from> <to...>", "Copy files, or whole trees, within the namespace", [
    "cp /data/a.txt /data/b.txt",
    "cp /data/a.txt /data/b.txt /directory",
    "cp --recursive --preserve /data /copy",
  ])
    .usage("[options] <from...> <to>")
    .option("-r, --recursive", "Copy directories recursively")
    .option("-p, --preserve", "Also preserve owners and timestamps")
    .addOption(
      new Option("-w, --write-type <type>", "How the new files are persisted").choices([
        "MUST_CACHE",
        "ASYNC_THROUGH",
        "CACHE_THROUGH",
        "THROUGH",
      ]),
    )
    .action(
      (
        first: string,
        others: string[],
        options: CommonOptions & WriteOptions & { recursive?: true; preserve?: true },
      ) =>
        withClient(context, options, async (client, output) => {
          const places = await resolveMoveTargets(client, [first, ...others], false);
          const copyOptions = {
            ...options,
            recursive: options.recursive === true,
            preserve: options.preserve === true,
          };
          const copying = ({ from, to }: Move) => ({
            ...{ verb: "copy", subjects: [from, to], preposition: "to" },
          });
          const copied = await eachInTurn(context, places, copying, ({ from, to }) =>
            copyTree(client, parsePath(from), parsePath(to), copyOptions),
          );
          const sum = (field: "files" | "bytes") =>
            copied.reduce((total, each) => total + each[field], 0);
          printResult(
            output,
            { files: sum("files"), bytes: sum("bytes") },
            ({ files, bytes }) => `${countOf(files, "file")}, ${bytesText(bytes)}`,
          );
        }),
    );
}

function registerHeadAndTail(command: FsCommand, context: CliContext): void {
  const ends = (name: "head" | "tail", which: string) =>
    command(`${name} <path>`, `Print the ${which} bytes of a file`, [
      `${name} /logs/today.log`,
      `${name} --bytes 4KiB /logs/today.log`,
    ])
      .option("-n, --bytes <size>", "Number of bytes to print", parseSize, shownBytes)
      .action((path: string, options: CommonOptions & { bytes: number }) =>
        withClient(context, options, (client, output) =>
          attempt({ verb: "read", subjects: [path] }, async () => {
            const at = parsePath(path);
            const { size, kind } = await client.stat(at, { follow: true });
            if (kind === "directory") {
              throw new WeirError("IsDirectory", `Cannot read "${path}": it is a directory`);
            }
            const offset = name === "head" ? 0 : Math.max(0, size - options.bytes);
            const chunks: Uint8Array[] = [];
            for await (const chunk of client.readFile(at, { offset, length: options.bytes })) {
              if (output.json) chunks.push(chunk);
              else await written(context, chunk);
            }
            if (!output.json) return;
            const base64 = Buffer.concat(chunks).toString("base64");
            printResult(output, { path, offset, size, base64 }, () => "");
          }),
        ),
      );
  ends("head", "first");
  ends("tail", "last");
}

function written(context: CliContext, chunk: Uint8Array): Promise<void> {
  return new Promise((resolve) => {
    context.stdout.write(chunk, resolve);
  });
}

const tests: Readonly<Record<string, (status: FileStatus) => boolean>> = {
  exists: () => true,
  directory: ({ kind }) => kind === "directory",
  file: ({ kind }) => kind === "file",
  link: ({ kind }) => kind === "symlink",
  notEmpty: ({ size }) => size > 0,
  empty: ({ size }) => size === 0,
};

function registerTest(command: FsCommand, context: CliContext): void {
  command("test <path>", "Check a path; exit with 0 if all conditions hold, otherwise 1", [
    "test --directory /data",
    "test --exists --not-empty /data/done && echo yes",
  ])
    .option("-e, --exists", "The path exists (default)")
    .option("-d, --directory", "The path is a directory")
    .option("-f, --file", "The path is a regular file")
    .option("-l, --link", "The path is a symbolic link")
    .option("-s, --not-empty", "The file or directory is not empty")
    .option("-z, --empty", "The file or directory is empty")
    .action((path: string, options: CommonOptions & Record<string, unknown>) =>
      withClient(context, options, (client, output) =>
        attempt({ verb: "stat", subjects: [path] }, async () => {
          const status = await statusIfAny(client, parsePath(path), {
            follow: options.link !== true,
          });
          const asked = Object.entries(tests).filter(([name]) => options[name] === true);
          const result = status !== undefined && asked.every(([, is]) => is(status));
          if (!result) context.setExitCode(1);
          printResult(output, { path, result }, () => "");
        }),
      ),
    );
}

async function statusIfAny(
  client: Pick<WeirClient, "stat">,
  path: string,
  options: { readonly follow: boolean },
): Promise<FileStatus | undefined> {
  try {
    return await client.stat(path, options);
  } catch (error) {
    if (hasCode(error, "NotFound", "NotDirectory")) return undefined;
    throw error;
  }
}

/** Works like touch(1): write permission is enough, even on another user's file. */
export async function touch(
  client: Pick<WeirClient, "stat" | "writeFile" | "setAttributes">,
  path: string,
  creates: boolean,
): Promise<void> {
  if ((await statusIfAny(client, path, { follow: true })) !== undefined) {
    await client.setAttributes(path, { touch: true });
  } else if (creates) await client.writeFile(path, new Uint8Array(0), { append: true });
}
