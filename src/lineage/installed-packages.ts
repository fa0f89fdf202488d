/**
 * Lists the packages of a virtual or conda environment from the names of their metadata files. That
 * takes three directory reads, runs no code of the environment, and needs neither pip nor conda.
 *
 * Source: the Python packaging specification "Recording installed projects"; conda's `conda-meta`.
 */
import { createHash } from "node:crypto";
import { opendir } from "node:fs/promises";
import { join } from "node:path";
import { maxPackagesBytes } from "../rpc/protocol/lineage/job-runtime.ts";

/** Returns the names in a directory, or undefined if it cannot be read. */
export type ListDirectory = (path: string) => Promise<readonly string[] | undefined>;

/** The job's user controls these directories, so the work for them is limited. */
const maxNames = 50_000;
const maxPythons = 4;
const condaRecord = /^([\w.-]+)-([\w.+!]+)-[^-]+\.json$/;
const pythonRecord = /^([\w.-]+?)-(\d[\w.+!]*)(?:-py[\d.]+)?\.(?:dist|egg)-info$/;
/** Stands for the packages beyond `maxPackagesBytes`, so that their changes are still noticed. */
const restName = "(others)";
const restBytes = 64;

export async function namesIn(path: string): Promise<string[] | undefined> {
  const names: string[] = [];
  try {
    for await (const { name } of await opendir(path, { bufferSize: 512 }))
      if (names.push(name) === maxNames) break;
    return names;
  } catch {
    return undefined;
  }
}

/** Returns `Packages` as JSON, or undefined if there is no readable environment at `prefix`. */
export async function installedPackages(
  prefix: string,
  list: ListDirectory = namesIn,
): Promise<string | undefined> {
  const [conda, lib] = await Promise.all(["conda-meta", "lib"].map((at) => list(join(prefix, at))));
  const pythons = (lib ?? []).filter((name) => /^python\d\.\d\d?t?$/.test(name)).sort();
  if (conda === undefined && pythons.length === 0) return undefined;
  const found = new Map<string, string>();
  const add = (names: readonly string[] = [], pattern: RegExp) => {
    for (const each of names.toSorted()) {
      const [, name, version] = pattern.exec(each) ?? [];
      if (name !== undefined) found.set(name.toLowerCase().replace(/(?<!^)[-_.]+/g, "-"), version!);
    }
  };
  if (pythons.length > 0) found.set("python", pythons.at(-1)!.slice("python".length));
  add(conda, condaRecord);
  // These come last, because pip replaces a conda package without updating conda's record.
  for (const python of pythons.slice(0, maxPythons))
    add(await list(join(prefix, "lib", python, "site-packages")), pythonRecord);
  return JSON.stringify(Object.fromEntries(bounded(found)));
}

function bounded(found: ReadonlyMap<string, string>): (readonly [string, string])[] {
  const all = [...found].sort(([a], [b]) => (a < b ? -1 : 1));
  let size = restBytes;
  const count = all.findIndex((each) => (size += each.join('":","').length + 1) > maxPackagesBytes);
  if (count < 0) return all;
  const hash = createHash("sha256").update(all.slice(count).join("\n")).digest("hex");
  return [...all.slice(0, count), [restName, `${all.length - count}+${hash.slice(0, 12)}`]];
}
