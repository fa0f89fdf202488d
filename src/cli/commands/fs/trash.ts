/** `weir trash`: lists, restores and empties deleted files. */
import type { Command } from "commander";
import { fromApiPath } from "../../../api/paths.ts";
import type { TrashEntry } from "../../../api/schemas/trash.ts";
import { trashContentsOf, trashTotalsOf } from "../../../api/trash.ts";
import type { ScannedEntry } from "../../../client/trash/scan.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { durationText } from "../../../lib/units.ts";
import { withPaths } from "../../attempt.ts";
import { addGroup, type CliContext, type CommonOptions, commandsBelow } from "../../context.ts";
import { countOf, countText, printResult, jsonText } from "../../format/output.ts";
import { parseNumber } from "../../format/units.ts";
import { parsePath, showPath } from "../../paths.ts";
import { localUserNames } from "../../users.ts";
import { timeText } from "../policy/data-job-text.ts";
import { jsonArray, printParts, printTable } from "../../format/listing.ts";
import { quoteName } from "../../../lib/printable.ts";

type Selection = CommonOptions & { readonly id?: number };

type Shown = Omit<TrashEntry, "contents"> & { contents: ReturnType<typeof trashContentsOf> };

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
        const found = client.trash.scan(parsePath(path ?? "/"));
        const accounts = await localUserNames();
        const shown = (each: ScannedEntry): Shown => ({
          ...trashTotalsOf(each),
          user: each.top.user ?? accounts.get(each.top.uid),
          contents: trashContentsOf(each, maxFiles),
        });
        if (output.json)
          return printParts(
            output,
            jsonArray(found, (each) => jsonOf(shown(each))),
          );
        return printTable(output, found, {
          headings: ["ID", "DELETED", "BY", "FILES", "SIZE", "EXPIRES IN", "PATH"],
          empty: "The trash is empty",
          rows: (each) => rowsOf(shown(each)),
        });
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

/** Yields an entry's JSON in parts, because one directory can hold millions of files. */
function* jsonOf({ contents, ...totals }: Shown): Generator<string> {
  if (contents === undefined) {
    yield jsonText(totals);
    return;
  }
  yield `${jsonText(totals).slice(0, -1)},"contents":[`;
  yield* contents.map((file, index) => (index === 0 ? "" : ",") + jsonText(file));
  yield "]}";
}

/** Yields the row of an entry, and one for each listed file inside it. */
function* rowsOf(entry: Shown): Generator<string[]> {
  const { id, deletedAtMs, user, uid, files, bytes, remainingMs, path, kind, contents } = entry;
  yield [
    String(id),
    timeText({ sec: Math.floor(deletedAtMs / 1000), nsec: 0 }),
    user ?? String(uid),
    countText(files),
    bytesText(bytes),
    durationText(remainingMs),
    showPath(fromApiPath(path)) + (kind === "directory" ? "/" : ""),
  ];
  if (contents === undefined) return;
  const inside = (size: string, text: string) => ["", "", "", "", size, "", `  ${text}`];
  let unlisted = files;
  for (const each of contents) {
    yield inside(bytesText(each.bytes), quoteName(showPath(fromApiPath(each.path))));
    unlisted--;
  }
  if (unlisted > 0) yield inside("", `and ${countText(unlisted)} more; use --all`);
}
