/**
 * Separates a job from the location of its project, so that the project can be moved or cloned.
 * Pure.
 *
 * A job sees only copies of its code, so only their locations relative to its working directory
 * matter. Two kinds of code are *pinned*, which means that their absolute paths count: code on the
 * job's mount, and code outside the working directory that the job reaches by an absolute path. An
 * absolute path that is not code names a file of the worker, and is never changed.
 */
import { posix } from "node:path";
import { boolean, type Infer, struct, text } from "../../../lib/codec/schema.ts";
import type { Job } from "./jobs.ts";
import { type JobCode, pathWord } from "./job-code.ts";
import { pythonPrefixOf } from "./job-runtime.ts";

export const jobMove = struct({
  /** The job's new working directory, as an absolute path. */
  directory: text,
  /** Whether the job's Python environment is in its working directory and has moved with it. */
  movesEnvironment: boolean,
});
export type JobMove = Infer<typeof jobMove>;

type Convert = (path: string) => string;

function isWithin(path: string, directory: string): boolean {
  return path === directory || path.startsWith(posix.join(directory, "/"));
}

/** Converts the absolute paths in an argument or variable: all of it, quoted strings, and words. */
function convertWords(value: string, convert: Convert): string {
  const each = (path: string) => (path.startsWith("/") ? convert(path) : path);
  return each(value)
    .replace(/(["'])(\/.*?)\1/g, (_, quote: string, path: string) => quote + each(path) + quote)
    .replace(pathWord, each);
}

/**
 * Returns the job with the absolute paths of its code converted in its command and variables.
 * @param searched Converts the directories in PYTHONPATH that contain code.
 */
export function withNamedCode(job: Job, named: Convert, searched = named): Job {
  const files = job.code?.files.map(({ path }) => path) ?? [];
  const known = new Set([...files, ...(job.code?.declared ?? [])]);
  const rewrite = (value: string) =>
    convertWords(value, (path) => (known.has(posix.join(path, ".")) ? named(path) : path));
  const root = (path: string) =>
    files.some((file) => isWithin(posix.dirname(file), posix.join(path, ".")))
      ? searched(path)
      : path;
  const variables = Object.entries(job.environment).map(([name, value]): [string, string] => [
    name,
    name === "PYTHONPATH" ? value.split(":").map(root).join(":") : rewrite(value),
  ]);
  return { ...job, argv: job.argv.map(rewrite), environment: Object.fromEntries(variables) };
}

/** Returns a function that makes a path relative to the working directory, unless it is pinned. */
export function portablePaths(job: Job, { directory, files }: JobCode): Convert {
  const isOnMount = (path: string) => job.mount !== undefined && isWithin(path, job.mount.point);
  if (isOnMount(directory)) return (path) => path;
  const anchors: string[] = [];
  withNamedCode(job, (path) => {
    // A script finds its modules beside itself.
    const isFile = files.some((file) => file.path === path);
    if (!isWithin(path, directory)) anchors.push(isFile ? posix.dirname(path) : path);
    return path;
  });
  const isPinned = (path: string) =>
    isOnMount(path) || (!isWithin(path, directory) && anchors.some((at) => isWithin(path, at)));
  return (path) => (isPinned(path) ? path : posix.relative(directory, path));
}

/** `convertPath` returns the new form of a path that is relative to the working directory. */
function withPaths(job: Job, code: JobCode, convertPath: Convert, movesEnvironment: boolean): Job {
  const portable = portablePaths(job, code);
  const convert = (path: string) =>
    portable(path).startsWith("/") ? path : convertPath(portable(path));
  const files = code.files.map((file) => ({ ...file, path: convert(file.path) }));
  const [directory, declared] = [convert(code.directory), code.declared.map(convert)];
  const moved = { ...withNamedCode(job, convert), code: { ...code, directory, declared, files } };
  const prefix = pythonPrefixOf(job.environment);
  if (!movesEnvironment || prefix === undefined || !isWithin(prefix, code.directory)) return moved;
  const rewrite = (value: string) =>
    convertWords(value, (path) =>
      isWithin(path, prefix) ? convert(prefix) + path.slice(prefix.length) : path,
    );
  const variables = Object.entries(moved.environment).map(
    ([name, value]) => [name, rewrite(value)] as const,
  );
  return { ...moved, argv: moved.argv.map(rewrite), environment: Object.fromEntries(variables) };
}

/** Returns a form of the job that is the same wherever its project is. It cannot be run. */
export function withoutLocation(job: Job): Job {
  // No argument can contain NUL, so these paths differ from those that were relative before.
  return job.code === undefined ? job : withPaths(job, job.code, (path) => `\0${path}`, true);
}

/**
 * Returns the job as it would be recorded after its project has moved. Its files keep their order.
 * Returns `job` itself if nothing moves, or if the move would change which code is pinned.
 */
export function movedJob(job: Job, move: JobMove | undefined): Job {
  const { code } = job;
  if (code === undefined || move === undefined) return job;
  const convertPath = (path: string) => posix.resolve("/", move.directory, path);
  const moved = withPaths(job, code, convertPath, move.movesEnvironment);
  if (moved.code!.directory === code.directory || layoutOf(moved) !== layoutOf(job)) return job;
  return { ...moved, code: { ...moved.code!, origin: code.origin ?? code.directory } };
}

function layoutOf(job: Job): string {
  const { directory, declared, files } = job.code!;
  const paths = [directory, ...declared, ...files.map(({ path }) => path)];
  return paths.map(portablePaths(job, job.code!)).join("\0");
}

/** Returns the move that takes a job to the location of `wanted`, if that matters to the job. */
export function moveBetween(job: Job, wanted: Job): JobMove | undefined {
  const [from, to] = [job.code, wanted.code];
  if (from === undefined || to === undefined || from.directory === to.directory) return undefined;
  const movesEnvironment = pythonPrefixOf(job.environment) !== pythonPrefixOf(wanted.environment);
  const matters = movesEnvironment || from.files.length > 0 || job.mount !== undefined;
  return matters ? { directory: to.directory, movesEnvironment } : undefined;
}
