/** Finds the processes that use a mount. Reads only /proc, so a hung mount cannot block it. */
import { readdir, readFile, readlink } from "node:fs/promises";
import { join } from "node:path";
import { isWithin } from "../paths.ts";

export interface MountUser {
  readonly pid: number;
  readonly program: string;
  /** One path under the mount that the process uses. */
  readonly path: string;
}

/** Returns the processes that use the mount, among those this user may inspect. */
export async function usersOfMount(directory: string): Promise<MountUser[]> {
  const pids = (await readdir("/proc")).filter((name) => /^\d+$/.test(name));
  const found = await Promise.all(
    pids.map((pid) => userAt(`/proc/${pid}`, Number(pid), directory)),
  );
  return found.filter((each) => each !== undefined);
}

async function userAt(
  process: string,
  pid: number,
  directory: string,
): Promise<MountUser | undefined> {
  const open = await readdir(join(process, "fd")).catch(() => []);
  const links = ["cwd", "root", "exe", ...open.map((name) => `fd/${name}`)];
  const paths = await Promise.all(
    links.map((link) => readlink(join(process, link)).catch(() => "")),
  );
  const mapped = await readFile(join(process, "maps"), "utf8").catch(() => "");
  const path =
    paths.find((each) => isWithin(each, directory)) ??
    mapped
      .split("\n")
      .map((line) => line.slice(line.indexOf("/")))
      .find((each) => isWithin(each, directory));
  if (path === undefined) return undefined;
  const program = await readFile(join(process, "comm"), "utf8").catch(() => "?");
  return { pid, program: program.trim(), path };
}
