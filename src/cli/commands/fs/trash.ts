/** `weir trash`: lists, restores and empties deleted files. */
import type { Command } from "commander";
import { fromApiPath } from "../../../api/paths.ts";
import type { TrashEntry } from "../../../api/schemas/trash.ts";
import { trashEntryOf } from "../../../api/trash.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { durationText } from "../../../lib/units.ts";
import { withPaths } from "../../attempt.ts";
import { addGroup, type CliContext, type CommonOptions, commandsBelow } from "../../context.ts";
import { countOf, countText, printResult, table } from "../../format/output.ts";
import { parseNumber } from "../../format/units.ts";
import { parsePath, showPath } from "../../paths.ts";
import { localUserNames } from "../../users.ts";
import { timeText } from "../policy/data-job-text.ts";

type Selection = CommonOptions & { readonly id?: number };

const shownFiles = 100;

const itemsText = (count: number) => countOf(count, "file or directory", "files and directories");

export function registerTrash(program: Command, context: CliContext): void {
  const trash = addGroup(program, "trash", "List, restore and empty deleted files", [
    "ls /data",
    "restore /data/raw",
  ]).addHelpText("after", "\nThe trash is off by default: weir policy set PATH --trash 7d");
  const command = commandsBelow(trash);

  command("ls [path]", "List the deleted files and trees at and below a path, newest first", [
    "ls",
    "ls /data",
    "ls /data/raw --all",
  ])
    .option("-a, --all", "List all files inside each deleted directory")
    .addHelpText(
      "after",
      `\nWith a path, the first ${shownFiles} files of each directory are listed.`,
    )
    .action((path: string | undefined, options: CommonOptions & { all?: true }) =>
      withPaths(context, options, ["list the trash of", path ?? "/"], async (client, output) => {
        const maxFiles = options.all ? Infinity : path === undefined ? 0 : shownFiles;
        const found = await client.trash.list(parsePath(path ?? "/"));
        const accounts = await localUserNames();
        const entries = found.map((each) => ({
          ...trashEntryOf(each, maxFiles),
          user: each.top.user ?? accounts.get(each.top.uid),
        }));
        const headings = ["ID", "DELETED", "BY", "FILES", "SIZE", "EXPIRES IN", "PATH"];
        printResult(output, entries, (all) =>
          all.length === 0 ? "The trash is empty" : table(headings, all.flatMap(rowsOf)),
        );
      }),
    );

  command("restore <path>", "Undo the last deletion of a path, or the last deletions below it", [
    "restore /data/raw",
    "restore /data/a.csv --to /data/a-old.csv",
  ])
    .option("--id <id>", "Restore this entry of weir trash ls instead", parseNumber)
    .option("--to <path>", "Restore to another path on the same mount")
    .option(
      "-f, --force",
      "Move files that are in the way to the trash, and accept directories with other permissions",
    )
    .action((path: string, options: Selection & { to?: string; force?: true }) =>
      withPaths(context, options, ["restore", path], async (client, output) => {
        const { id, force, to } = options;
        const how = { id, force, to: to === undefined ? undefined : parsePath(to) };
        printResult(output, await client.trash.restore(parsePath(path), how), ({ done, left }) => {
          const rest = left === 0 ? "" : `; ${left} from other deletions stay in the trash`;
          return `Restored ${itemsText(done)}${rest}`;
        });
      }),
    );

  command("empty <path>", "Delete for good what is in the trash at and below a path", [
    "empty /data",
  ])
    .option("--id <id>", "Delete only this entry of weir trash ls", parseNumber)
    .action((path: string, options: Selection) =>
      withPaths(context, options, ["empty the trash of", path], async (client, output) => {
        const outcome = await client.trash.empty(parsePath(path), { id: options.id });
        printResult(output, outcome, ({ done, left }) => {
          return `Deleted ${itemsText(done)}${left === 0 ? "" : `; ${left} stay in the trash`}`;
        });
      }),
    );
}

/** Returns the row of an entry, and one for each listed file inside it. */
function rowsOf(entry: TrashEntry): string[][] {
  const { id, deletedAtMs, user, uid, files, bytes, remainingMs, path, kind, contents } = entry;
  const inside = (size: string, text: string) => ["", "", "", "", size, "", `  ${text}`];
  const unlisted = files - (contents?.length ?? files);
  return [
    [
      String(id),
      timeText({ sec: Math.floor(deletedAtMs / 1000), nsec: 0 }),
      user ?? String(uid),
      countText(files),
      bytesText(bytes),
      durationText(remainingMs),
      showPath(fromApiPath(path)) + (kind === "directory" ? "/" : ""),
    ],
    ...(contents ?? []).map((each) =>
      inside(bytesText(each.bytes), showPath(fromApiPath(each.path))),
    ),
    ...(unlisted > 0 ? [inside("", `and ${countText(unlisted)} more; use --all`)] : []),
  ];
}
