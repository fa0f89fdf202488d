/**
 * Turns the sources into an imaginary next minor release, with a new format. It is the worked
 * example of docs/internals/versions.md:
 *
 * - A new field of a row and of a response: inodes have a birth time.
 * - A new command: `setBirthTime`, which `weir fs btime` sends.
 * - A changed effect: chmod drops the sticky bit of a regular file.
 */
import { readFileSync, writeFileSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import { formatVersion, oldestFormatVersion } from "../../src/lib/codec/format-version.ts";
import { type Bug as Edit, misplaced, plant } from "../../test/mutation/mutant.ts";
import { thisBuild } from "../../src/lib/package.ts";

const [major, minor] = thisBuild.release.split(".");
export const nextRelease = `${major}.${Number(minor) + 1}.0`;
export const nextFormat = formatVersion + 1;

/** Returns an edit that inserts `text` in front of `find`. */
function before(name: string, file: string, find: string, text: string): Edit {
  return { name, file, find, replace: text + find };
}

export const patch: readonly Edit[] = [
  {
    name: "the release",
    file: "package.json",
    find: `"version": "${thisBuild.release}"`,
    replace: `"version": "${nextRelease}"`,
  },
  {
    name: "the newest format",
    file: "src/lib/codec/format-version.ts",
    find: `const formatVersion: number = ${formatVersion};`,
    replace: `const formatVersion: number = ${nextFormat};`,
  },
  {
    name: "the oldest format",
    file: "src/lib/codec/format-version.ts",
    find: `const oldestFormatVersion: number = ${oldestFormatVersion};`,
    replace: `const oldestFormatVersion: number = ${formatVersion};`,
  },

  // A new field. Rows get it only at the new cluster version, and old rows never.
  before(
    "the field of the row",
    "src/master/state/core/model.ts",
    "});\nexport type Inode =",
    `birthTime: fieldSince(${nextFormat}, timestamp),\n`,
  ),
  before(
    "the value in new rows",
    "src/master/state/context/context.ts",
    "rdev: attributes.rdev,",
    `birthTime: context.clusterVersion >= ${nextFormat} ? context.wallTime : undefined,\n`,
  ),
  before(
    "the field of the response",
    "src/rpc/protocol/namespace.ts",
    "});\nexport type FileStatus =",
    `birthTime: fieldSince(${nextFormat}, timestamp),\n`,
  ),
  before(
    "the value in responses",
    "src/master/state/core/queries.ts",
    "movedIndex: inode.movedIndex,",
    "birthTime: inode.birthTime,\n",
  ),

  // A new command. Its handler needs no gate, because no leader proposes it too early.
  before(
    "the command",
    "src/rpc/protocol/client-commands.ts",
    "removeXattr: returning(",
    `setBirthTime: returning(["status"], variantSince(${nextFormat}, { inode, at: timestamp })),\n`,
  ),
  before(
    "the command's handler",
    "src/master/state/commands/namespace/entries.ts",
    "export function setAttributes(",
    `export function setBirthTime(context: Context, command: CommandOf<"setBirthTime">): StatusResult {
      const inode = requireInode(context, command.inode);
      requireWritable(context, inode);
      requireOwner(context, inode);
      patchInode(context, inode.id, { birthTime: command.at });
      return statusResult(context, inode.id);
    }\n`,
  ),
  before(
    "the import of the handler",
    "src/master/state/command-table.ts",
    '} from "./commands/namespace/entries.ts";',
    ", setBirthTime ",
  ),
  before(
    "the command's descriptor",
    "src/master/state/command-table.ts",
    "removeXattr: describe(",
    'setBirthTime: describe(setBirthTime, writers, inode, "noQuota", "noScan"),\n',
  ),
  before(
    "the command in random histories",
    "test/master/state/history/client-commands.ts",
    "setProperties: (present) =>",
    `setBirthTime: (present) => ({
      kind: "setBirthTime",
      inode: present.id(present.inodes()),
      at: { sec: 1, nsec: 0 },
    }),\n`,
  ),
  before(
    "the command in the client",
    "src/client/metadata/inode-updates.ts",
    'removeXattr: "',
    'setBirthTime: "set the birth time",\n',
  ),
  before(
    "the command in the CLI",
    "src/cli/commands/fs/attributes.ts",
    'command("xattr <path>"',
    `command("btime <path>", "Show or set the birth time", ["btime /data/a.txt"])
      .option("--set <seconds>", "New birth time, in seconds since 1970", Number)
      .action((path: string, options: CommonOptions & { set?: number }) =>
        withPaths(context, options, ["access the birth time of", path], async (client, output) => {
          const { set: seconds } = options;
          const { birthTime } = await (seconds === undefined
            ? client.stat(parsePath(path))
            : client.update(parsePath(path), { kind: "setBirthTime", at: { sec: seconds, nsec: 0 } }));
          printResult(output, { path, birthTime }, () => String(birthTime?.sec ?? "unknown"));
        }),
      );\n`,
  ),

  // A changed effect
  {
    name: "the effect of chmod",
    file: "src/master/state/commands/namespace/entries.ts",
    find: "const modeNow = modeAfter(context, inode, command);",
    replace: `const dropsSticky = context.clusterVersion >= ${nextFormat} && inode.kind === "file";
      const dropped = dropsSticky && command.mode !== undefined ? 0o1000 : 0;
      const modeNow = modeAfter(context, inode, command) & ~dropped;`,
  },
];

/** Applies the patch to a copy of the sources. @throws Error if it does not match them */
export function applyPatch(tree: string): void {
  const mismatches = patch.flatMap((edit) => misplaced(tree, edit));
  if (mismatches.length > 0) throw new Error(mismatches.join("\n"));
  for (const edit of patch) {
    importMarkers(tree, edit);
    plant(tree, edit);
  }
}

/** Imports the markers that an edit uses, unless a real format change has done so already. */
function importMarkers(tree: string, { file, replace }: Edit): void {
  const path = join(tree, file);
  const from = relative(dirname(file), "src/lib/codec/additions.ts");
  for (const marker of replace.match(/\b(field|variant)Since\b/g) ?? []) {
    const source = readFileSync(path, "utf8");
    if (!source.includes(marker))
      writeFileSync(path, `import { ${marker} } from "${from}";\n${source}`);
  }
}
