/** A job's code snapshot: the scripts that it runs, as they were when it was recorded. Pure. */
import {
  appended,
  boolean,
  bytes,
  type Infer,
  list,
  struct,
  text,
  unsigned,
} from "../../../lib/codec/schema.ts";

/** Limits per job. A snapshot must fit in the log entry that records its job. */
export const codeLimits = {
  files: 500,
  pathDepth: 64,
  bytes: 8 * 1024 * 1024,
  compressedBytes: 640 * 1024,
} as const;

export const codeFile = struct({
  /** Absolute, normalized path on the machine that recorded the job, as Unicode text. */
  path: text,
  /** Hex SHA-256 and size in bytes of the uncompressed content. */
  hash: text,
  size: unsigned(),
  isExecutable: boolean,
  /**
   * The content in zlib format. Masters store it apart from the job, so recorded jobs omit it. A
   * new job may omit it too, if another job of the same owner has a file with this hash.
   */
  data: appended(bytes),
});
export type CodeFile = Infer<typeof codeFile>;

export const jobCode = struct({
  /** The absolute working directory. The job starts in a copy that contains only `files`. */
  directory: text,
  /** Absolute paths of the files and directories that were declared as code, as by `--code`. */
  declared: list(text),
  files: list(codeFile),
  /**
   * `directory` as this version was recorded, if its project has moved since. The copy keeps that
   * path, so that a rerun sees the same names as the first run.
   */
  origin: appended(text),
});
export type JobCode = Infer<typeof jobCode>;

export const codeSizeHint =
  "store large files in Weir and declare them as inputs, and install libraries on the workers";

/** Returns the reason why a snapshot is invalid, or undefined if it is valid. */
export function validateCode({
  directory,
  origin = "/",
  declared,
  files,
}: JobCode): string | undefined {
  if (Math.max(files.length, declared.length) > codeLimits.files) {
    return `the job's code has more than ${codeLimits.files} files; ${codeSizeHint}`;
  }
  const paths = new Set(files.map(({ path }) => path));
  const directories = [directory, origin].filter((path) => path !== "/");
  const malformed = [...directories, ...declared, ...paths].find((path) => !isNormalized(path));
  if (malformed !== undefined) {
    return `the job's code has the path "${malformed}", expected an absolute path of at most ${codeLimits.pathDepth} names, without "." or ".."`;
  }
  if (paths.size < files.length) return "the job's code lists a file twice";
  let [size, compressedSize] = [0, 0];
  for (const file of files) {
    if (!/^[\da-f]{64}$/.test(file.hash)) return `the code file "${file.path}" has no SHA-256 hash`;
    size += file.size;
    compressedSize += file.data?.length ?? 0;
  }
  if (size <= codeLimits.bytes && compressedSize <= codeLimits.compressedBytes) return undefined;
  const largest = files.reduce((one, other) => (other.size > one.size ? other : one));
  return `the job's code exceeds ${codeLimits.bytes / 1024 ** 2} MiB, or ${codeLimits.compressedBytes / 1024} KiB when compressed (its largest file is "${largest.path}"); ${codeSizeHint}`;
}

function isNormalized(path: string): boolean {
  if (path.split("/").length > codeLimits.pathDepth + 1) return false;
  return path.startsWith("/") && !path.includes("\0") && !/\/\.{0,2}(\/|$)/.test(path);
}

/** Returns the sorted paths of the files that were added, removed or changed between snapshots. */
export function changedCode(before: JobCode | undefined, after: JobCode | undefined): string[] {
  const versionsOf = (code: JobCode | undefined) =>
    new Map(code?.files.map(({ path, hash, isExecutable }) => [path, `${hash} ${isExecutable}`]));
  const [old, current] = [versionsOf(before), versionsOf(after)];
  return [...new Set([...old.keys(), ...current.keys()])]
    .filter((path) => old.get(path) !== current.get(path))
    .sort();
}

/** Matches the parts of an argument or shell command that could be unquoted paths. */
export const pathWord = /[^\s"'`=:,;&|<>()]+/g;
