/**
 * Finds the directory that a mount shows. A directory inside a data set belongs to one generation, so a
 * mount of it stays there. `keep_generation` gives a data set's root that property too.
 */
import { existsSync, readFileSync } from "node:fs";
import type { FileSystem } from "../client/file-system.ts";
import { fromText } from "../client/path-names.ts";
import type { Config } from "../lib/config/config.ts";
import { undefinedOn, WeirError } from "../lib/errors.ts";
import { type InodeId, isDataSetId } from "../lib/ids.ts";
import { replaceFile } from "../lib/os/private-files.ts";
import { currentName, generationsName, isGenerationsId } from "../lib/stable-paths.ts";
import type { FileStatus } from "../rpc/protocol/namespace.ts";

type Options = Pick<Config["fuse"], "subdirectory" | "keepGeneration" | "generationFile">;

/** @throws WeirError `NotFound`, `NotDirectory`; `InvalidArgument` if there is no generation to keep */
export async function mountedRootOf(files: FileSystem, options: Options): Promise<InodeId> {
  const { subdirectory: path, keepGeneration, generationFile: file } = options;
  if (!keepGeneration) return (await directoryAt(files, path)).inode;
  if (file !== undefined && existsSync(file)) return Number(readFileSync(file, "utf8")) as InodeId;
  const found = await directoryAt(files, path);
  const { inode } =
    found.isIndexed === true
      ? await directoryAt(files, `${path}/${generationsName}/${currentName}`)
      : found;
  if (!isDataSetId(inode) || isGenerationsId(inode)) {
    const text = `Cannot mount "${path}" with keep_generation: it is not in a data set. Hint: name one with subdir=PATH`;
    throw new WeirError("InvalidArgument", text);
  }
  if (file !== undefined) replaceFile(file, `${inode}\n`);
  return inode;
}

async function directoryAt(files: FileSystem, path: string): Promise<FileStatus> {
  const names = fromText(path)
    .split("/")
    .filter((name) => name !== "");
  const status = await walk(files, names).catch(undefinedOn("NotFound"));
  if (status === undefined) {
    const hint = names.includes(generationsName)
      ? "see weir data-set ls"
      : `create it with \`weir fs mkdir ${path}\``;
    throw new WeirError(
      "NotFound",
      `Cannot mount the directory "${path}": it does not exist; ${hint}`,
    );
  }
  if (status.kind === "directory") return status;
  throw new WeirError("NotDirectory", `Cannot mount "${path}": it is a ${status.kind}`);
}

/** Follows only the links to generations. Users control all others, and could redirect the mount. */
async function walk(files: FileSystem, names: readonly string[]): Promise<FileStatus> {
  const at = names.indexOf(generationsName) + 1;
  if (at === 0 || at === names.length) return files.walk(names);
  const { inode: parent } = await files.walk(names.slice(0, at));
  const link = isGenerationsId(parent) ? await files.lookup(parent, names[at]!) : undefined;
  return files.walk(names.with(at, link?.target ?? names[at]!));
}
