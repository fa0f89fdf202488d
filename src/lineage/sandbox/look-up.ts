/**
 * Resolves a host path that a job controls, without lending it the worker's privileges. Each name
 * is opened relative to its open parent, so replacing a directory with a link gains nothing.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { constants, type Stats } from "node:fs";
import { type FileHandle, open, readlink } from "node:fs/promises";
import { join } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import { openRegular } from "../../lib/os/open-regular.ts";
import { asUser, isInView, type JobView, systemPath } from "./confinement.ts";
import { pathBelow } from "./mount-tree.ts";
import { namesIn } from "../installed-packages.ts";
import type { JobUser } from "../runner.ts";

/** Linux's O_PATH, which opens any kind of file without side effects, and O_NOFOLLOW. */
const openFlags = 0o10000000 | constants.O_NOFOLLOW;
/** Limits the names in a path and in the targets of its links, which may form a loop. */
const maxNames = 256;

export interface FoundFile {
  readonly realPath: string;
  readonly stats: Stats;
}

/**
 * Follows an absolute path and its symbolic links. Returns undefined alike if the file is missing,
 * if the path leaves `view`, or if `user` may not search one of its directories.
 */
export function lookUp(path: string, user: JobUser, view: JobView): Promise<FoundFile | undefined> {
  return follow(path, { user, view }, async (file, realPath) => ({
    realPath,
    stats: await file.stat(),
  }));
}

/** Returns the names in a directory. Returns undefined as `lookUp`, or if `user` may not read it. */
export function listAs(path: string, user: JobUser, view: JobView): Promise<string[] | undefined> {
  return follow(path, { user, view }, async (directory, realPath) => {
    if (!isInView(realPath, view)) return undefined;
    await requireAccess(directory, user, "-r");
    return namesIn(pathOf(directory));
  });
}

/** Opens a regular file. Returns undefined as `lookUp`, or if `user` may not read it. */
export function openAs(
  path: string,
  user: JobUser,
  view: JobView,
): Promise<FileHandle | undefined> {
  return follow(path, { user, view }, async (file, realPath) => {
    if (!isInView(realPath, view)) return undefined;
    await requireAccess(file, user, "-r");
    return openRegular(pathOf(file));
  });
}

async function follow<T>(
  path: string,
  { user, view }: { user: JobUser; view: JobView },
  use: (file: FileHandle, realPath: string) => Promise<T>,
): Promise<T | undefined> {
  const roots = [...view.paths, ...(view.environments ?? [])];
  const names = namesOf(path);
  let realPath = "/";
  let file = await open("/", openFlags);
  try {
    for (let count = 0; names.length > 0; count++) {
      const name = names.shift()!;
      const next = name === "/" ? name : join(realPath, name);
      const leadsToView = roots.some((root) => pathBelow(next, root) !== undefined);
      if (count === maxNames || !(leadsToView || isInView(next, view))) return undefined;
      if (isInView(realPath, view)) await requireAccess(file, user, "-x");
      const entry = name === "/" ? name : `${pathOf(file)}/${name}`;
      const target = await readlink(entry).catch(() => undefined);
      if (target === undefined) {
        const parent = file;
        [file, realPath] = [await open(entry, openFlags), next];
        await parent.close();
      } else names.unshift(...(target.startsWith("/") ? ["/"] : []), ...namesOf(target));
    }
    return await use(file, realPath);
  } catch {
    return undefined;
  } finally {
    await file.close();
  }
}

const namesOf = (path: string) => path.split("/").filter((name) => name !== "");
const pathOf = ({ fd }: FileHandle) => `/proc/self/fd/${fd}`;

async function requireAccess(file: FileHandle, user: JobUser, test: "-r" | "-x"): Promise<void> {
  const { mode, uid } = await file.stat();
  const bits = test === "-r" ? 0o044 : 0o011;
  if (uid === user.uid || (mode & bits) === bits) return;
  // Ask the kernel, because an ACL may grant the access.
  const [program, ...args] = asUser(["test", test, "/proc/self/fd/3"], user);
  const child = spawn(program, args, {
    stdio: ["ignore", "ignore", "ignore", file.fd],
    env: { PATH: systemPath },
  });
  const [status] = (await once(child, "exit")) as [number | null];
  if (status !== 0) throw new WeirError("PermissionDenied", "The job's user has no access");
}
