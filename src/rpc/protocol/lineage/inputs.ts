/** Wire types and limits for the files that a job's directory and glob inputs select. */
import { fieldSince } from "../../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { inodeId, lineageId } from "../ids.ts";
import { inputVersionFields } from "./bucket-versions.ts";

/** Maximum number of files that the directory and glob inputs of one job may select. */
export const maxInputFiles = 100_000;
/** Maximum number of files in one page of an input manifest. */
export const inputPageFiles = 200;

/** A file or an empty directory that a job reads. */
export const inputFile = struct({
  /** The index of the declared input that selects the file. */
  input: unsigned(),
  /** The absolute path at which the job sees the file. */
  path: name,
  inode: inodeId,
  version: unsigned(),
  /** Set for an empty directory. Only its path matters, so its inode is not retained. */
  isDirectory: appended(boolean),
  /** A file's size in bytes and hex BLAKE3, as in `lineageInput`. */
  size: appended(unsigned()),
  hash: appended(text),
  ...inputVersionFields,
  /** The run was archived, so the entry no longer retains its inode. */
  isReleased: appended(boolean),
  /** As in `lineageInput`. */
  mode: appended(unsigned()),
  /**
   * For a symbolic link into a data set: the path of its target within another input of the job, which
   * records the content. Only the paths matter, so `isDirectory` is set too.
   */
  linkedPath: fieldSince(18, name),
});
export type InputFile = Infer<typeof inputFile>;

/** The differences between the files that a job read and those that its inputs select now. */
export const inputChanges = struct({
  /** The first differences. `input` is the declared path or glob. */
  changes: list(struct({ input: name, path: name, change: word("added", "removed", "modified") })),
  /** The number of all differences. */
  count: unsigned(),
  /** The visible jobs that produce the current inputs, including jobs that have not run yet. */
  producers: list(lineageId),
  /** Why the UFS could not be asked. Cached metadata was compared instead. */
  ufsError: appended(text),
  /** Warnings about the job's image and packages. Each continues a sentence about the job. */
  runtimeChanges: appended(list(text)),
  /** Why the modules that the job imported from its worker make it stale. */
  moduleChanges: fieldSince(18, list(struct({ message: text, path: optional(text) }))),
});
export type InputChanges = Infer<typeof inputChanges>;

/**
 * Splits an absolute glob into a literal directory and a pattern for the paths below it. Without
 * wildcards, the pattern is the last component.
 */
export function splitGlob(glob: string): { readonly base: string; readonly pattern: string } {
  const names = glob.split("/").filter((each) => each !== "");
  const first = names.findIndex((each) => /[*?[\\]/.test(each));
  return { base: `/${names.slice(0, first).join("/")}`, pattern: names.slice(first).join("/") };
}
