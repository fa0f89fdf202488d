/**
 * The modes of copies, as cp(1) chooses them. A new file or directory gets its source's mode without
 * the umask and the set-id bits, from the moment that it exists. An existing one keeps its own.
 */
import { readFileSync } from "node:fs";
import type { WeirClient } from "../../../client/client.ts";
import { undefinedOn } from "../../../lib/errors.ts";

let umask: number | undefined;

/** Returns this process's umask. Unlike umask(2), this does not change it for a moment. */
export function processUmask(): number {
  return (umask ??= Number.parseInt(
    /^Umask:\s*(\d+)$/m.exec(readFileSync("/proc/self/status", "latin1"))?.[1] ?? "022",
    8,
  ));
}

/**
 * Creates the copy of a directory, unless the path exists. Its owner may write to it whatever `mode`
 * says, so that it can be filled. Returns the mode to set afterwards, if that is another.
 */
export async function makeDirectoryCopy(
  client: Pick<WeirClient, "mkdir">,
  path: string,
  mode: number,
): Promise<number | undefined> {
  const options = { mode: (mode & 0o1777) | 0o700, umask: processUmask() & 0o077 };
  const made = await client.mkdir(path, options).catch(undefinedOn("AlreadyExists"));
  return made && finalModeOf(made.mode, mode);
}

/** Returns the mode of a new directory without the owner's bits that its source lacks, if any. */
export function finalModeOf(created: number, source: number): number | undefined {
  const added = 0o700 & ~source;
  return added === 0 ? undefined : created & 0o7777 & ~added;
}
