/**
 * Recreates a job's code snapshot for one attempt. Files keep their whole original path below a
 * private directory, so that relative paths between them work. Files that were on the job's mount
 * keep their path there. This needs no namespaces, so it works with every runner.
 */
import { createHash } from "node:crypto";
import { chmod, chown, mkdir, realpath, symlink, utimes, writeFile } from "node:fs/promises";
import { dirname, join, resolve } from "node:path";
import { inflateSync } from "node:zlib";
import { WeirError } from "../lib/errors.ts";
import type { CodeFile } from "../rpc/protocol/lineage/job-code.ts";
import { portablePaths, withNamedCode } from "../rpc/protocol/lineage/job-location.ts";
import type { Job } from "../rpc/protocol/lineage/jobs.ts";
import { hostPath, mountTreeOf, pathBelow } from "./sandbox/mount-tree.ts";
import type { JobAttempt } from "./runner.ts";

type Site = Pick<JobAttempt, "job" | "root" | "directory">;

/** Bytecode caches would be undeclared outputs, and random hashing changes the order of sets. */
const pythonDefaults = { PYTHONDONTWRITEBYTECODE: "1", PYTHONHASHSEED: "0" };

/**
 * Returns the job's code snapshot. Returns undefined if the job has neither code files nor a mount,
 * because its original working directory then need not be recreated.
 */
function codeOf({ code, mount }: Job): Job["code"] {
  return code?.files.length === 0 && mount === undefined ? undefined : code;
}

/** Returns a function from a path on the machine that recorded the job to the path that the job sees. */
function copiesOf({ job, directory }: Site): (path: string) => string {
  const { mount, code } = job;
  const portable = code?.origin === undefined ? undefined : portablePaths(job, code);
  return (path) => {
    if (mount !== undefined && pathBelow(mount.point, path) !== undefined) return path;
    return join(directory, "code", portable ? resolve(code!.origin!, portable(path)) : path, ".");
  };
}

/** Returns the directory in which the job starts, as the job sees it. */
export function workingDirectoryOf(site: Site): string {
  const { mount, directory } = site.job;
  if (mount !== undefined && directory !== undefined) return join(mount.point, directory);
  const code = codeOf(site.job);
  if (code === undefined) return join(site.directory, directory ?? "");
  return copiesOf(site)(join(code.directory, directory ?? ""));
}

/**
 * Returns the job with the absolute paths of its code replaced by those of the copies.
 * @throws WeirError `NotSupported` if the new path would need quoting in a shell command
 */
export function withCopiedPaths(site: Site): Job {
  const { job } = site;
  if (codeOf(job) === undefined) return job;
  const copyOf = copiesOf(site);
  const named = (path: string) => {
    if (job.shell !== true || /^[\w/.+@-]*$/.test(site.directory)) return copyOf(path);
    throw new WeirError(
      "NotSupported",
      `Cannot run the copy of "${path}" from a shell command: worker.scratchDir has special characters; use a relative path`,
    );
  };
  const copied = withNamedCode(job, named, copyOf);
  return { ...copied, environment: { ...pythonDefaults, ...copied.environment } };
}

/** Returns the paths at which the job sees its code files. */
export function codePathsOf(site: Site): string[] {
  return site.job.code?.files.map(({ path }) => path).map(copiesOf(site)) ?? [];
}

/**
 * Writes the code files, which must have their `data`. Call it while only the worker can enter the
 * job's directories, so that no path can lead through a link.
 * @throws WeirError `JobFailed` if a file does not match its hash or cannot be placed
 */
export async function stageCode(
  site: Site & Pick<JobAttempt, "user">,
  files: readonly CodeFile[],
  modifiedAt: Date,
): Promise<void> {
  if (codeOf(site.job) === undefined) return;
  const { user, directory } = site;
  const mount = mountTreeOf(site);
  const copyOf = copiesOf(site);
  // Go by hash, because `files` have other paths if the project has moved during this attempt.
  const contents = new Map(files.map(({ hash, data }) => [hash, data]));
  const created = new Set<string>();
  const create = async (path: string) => {
    await mkdir(path, { recursive: true });
    for (let at = path; at.startsWith(`${directory}/`); at = dirname(at)) created.add(at);
  };
  try {
    await create(hostPath(workingDirectoryOf(site), mount));
    for (const file of site.job.code!.files) {
      const path = hostPath(copyOf(file.path), mount);
      await create(dirname(path));
      await writeFile(path, contentOf({ ...file, data: contents.get(file.hash) }));
      await chmod(path, file.isExecutable ? 0o755 : 0o644);
      await utimes(path, modifiedAt, modifiedAt);
      created.add(path);
    }
    if (mount !== undefined) {
      // Lets relative paths such as mnt/data reach the mount.
      const link = join(directory, "code", mount.point, ".");
      await create(dirname(link));
      await symlink(mount.point, link);
    }
  } catch (cause) {
    const reason = cause instanceof Error ? cause.message : String(cause);
    throw new WeirError("JobFailed", `Cannot restore the job's code: ${reason}`, { cause });
  }
  if (user !== undefined) for (const path of created) await chown(path, user.uid, user.gid);
}

/**
 * Returns the `aliases` for parsing a job's strace log. They map the symbolic link from the code
 * directory to the mount (see `stageCode`) to `point`. Paths are latin1, as in the log.
 */
export async function mountAliases(
  { job, directory }: Site,
  point: string,
): Promise<Map<string, string>> {
  const below = Buffer.from(join("code", job.mount!.point, ".")).toString("latin1");
  return new Map(
    [directory, await realpath(directory, "latin1")].map((each) => [join(each, below), point]),
  );
}

function contentOf({ path, hash, size, data = new Uint8Array() }: CodeFile): Buffer {
  const content = inflateSync(data, { maxOutputLength: size + 1 });
  if (createHash("sha256").update(content).digest("hex") === hash) return content;
  throw new WeirError("Corrupt", `"${path}" does not match its checksum`);
}
