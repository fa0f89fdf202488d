/** `weir fs test|touch|cp`: equivalents of the POSIX tools. */
import { Option } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { withPaths, forEachOperand, ignoreMissing } from "../../attempt.ts";
import { type CliContext, type CommonOptions, withClient, type AddCommand } from "../../context.ts";
import { printResult } from "../../format/output.ts";
import { parsePath } from "../../paths.ts";
import { writeTypes } from "../../format/units.ts";
import { copyTree } from "./copy-tree.ts";
import { type Move, resolveMoveTargets } from "./mkdir-mv-rm.ts";
import { type WriteOptions, transferredText } from "./transfer.ts";
import { withProgress } from "../../progress/progress.ts";
import { readingTask } from "../../progress/tasks.ts";

export function registerFiles(command: AddCommand, context: CliContext): void {
  registerTest(command, context);
  command("touch <path...>", "Create empty files, or update the timestamps of existing ones", [
    "touch /data/done",
  ])
    .option("--no-create", "Do not create missing files")
    .action((paths: string[], options: CommonOptions & { create: boolean }) =>
      withClient(context, options, async (client, output) => {
        const touching = (path: string) => ["touch", path] as const;
        await forEachOperand(context, paths, touching, (path) =>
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
    .option("-p, --preserve", "Preserve owners, modes, ACLs and timestamps")
    .addOption(
      new Option("-w, --write-type <type>", "How the new files are persisted").choices(writeTypes),
    )
    .action(
      (
        first: string,
        others: string[],
        options: CommonOptions & WriteOptions & { recursive?: true; preserve?: true },
      ) =>
        withClient(context, options, async (client, output) => {
          const moves = await resolveMoveTargets(client, [first, ...others], false);
          const copyOptions = {
            ...options,
            recursive: options.recursive === true,
            preserve: options.preserve === true,
          };
          const copying = ({ from, to }: Move) => ["copy", from, "to", to] as const;
          const sources = () => moves.map(({ from }) => parsePath(from));
          const task = readingTask("Copying", client, sources);
          const copied = await withProgress(context, options, task, (progress) =>
            forEachOperand(context, moves, copying, ({ from, to }) =>
              copyTree(client, parsePath(from), parsePath(to), { ...copyOptions, progress }),
            ),
          );
          const sum = (field: "files" | "bytes") =>
            copied.reduce((total, each) => total + each[field], 0);
          printResult(output, { files: sum("files"), bytes: sum("bytes") }, transferredText);
        }),
    );
}

const tests: Readonly<Record<string, (status: FileStatus) => boolean>> = {
  exists: () => true,
  directory: ({ kind }) => kind === "directory",
  file: ({ kind }) => kind === "file",
  link: ({ kind }) => kind === "symlink",
  notEmpty: ({ size }) => size > 0,
  empty: ({ size }) => size === 0,
};

function registerTest(command: AddCommand, context: CliContext): void {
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
      withPaths(context, options, ["stat", path], async (client, output) => {
        const follow = options.link !== true;
        const status = await client.stat(parsePath(path), { follow }).catch(ignoreMissing);
        const asked = Object.entries(tests).filter(([name]) => options[name] === true);
        const result = status !== undefined && asked.every(([, is]) => is(status));
        if (!result) context.setExitCode(1);
        printResult(output, { path, result }, () => "");
      }),
    );
}

/** Works like touch(1): write permission is enough, even on another user's file. */
export async function touch(
  client: Pick<WeirClient, "stat" | "writeFile" | "setAttributes">,
  path: string,
  creates: boolean,
): Promise<void> {
  if ((await client.stat(path, { follow: true }).catch(ignoreMissing)) !== undefined) {
    await client.setAttributes(path, { touch: true });
  } else if (creates) await client.writeFile(path, new Uint8Array(0), { append: true });
}
