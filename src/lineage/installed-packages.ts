/**
 * Lists the packages of a Python environment or installation from the names of their metadata files.
 * That takes a few directory reads, runs no code of the environment, and needs neither pip nor conda.
 *
 * Source: the Python packaging specification "Recording installed projects"; conda's `conda-meta`;
 * Python's `site` module; the Debian Python Policy, "Module Path".
 */
import { createHash } from "node:crypto";
import { opendir, realpath } from "node:fs/promises";
import { join } from "node:path";
import type { JobPython } from "../rpc/protocol/lineage/job-python.ts";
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
  const version = pythons.at(-1)?.slice("python".length);
  const sites = pythons
    .slice(0, maxPythons)
    .map((each) => join(prefix, "lib", each, "site-packages"));
  return packagesAt(sites, { version, conda, list });
}

/**
 * Returns the `Packages` of an interpreter outside an environment as JSON. Returns undefined if there
 * is none, or if its real name has no version, as with the shims of pyenv.
 * @param resolve Returns a file's real path, or undefined if it cannot be reached.
 */
export async function systemPackages(
  { programs, userBase }: JobPython,
  list: ListDirectory = namesIn,
  resolve = (path: string): Promise<string | undefined> => realpath(path).catch(() => undefined),
): Promise<string | undefined> {
  let program: string | undefined;
  for (const each of programs) program ??= await resolve(each);
  const [, prefix, version] = /^(.*)\/bin\/python(\d\.\d\d?t?)$/.exec(program ?? "") ?? [];
  if (prefix === undefined) return undefined;
  const below = (base: string) =>
    ["lib", "lib64"].map((lib) => `${base}/${lib}/python${version!}/site-packages`);
  const sites = [
    `${prefix}/lib/python3/dist-packages`,
    ...below(prefix),
    // On Debian and Fedora, pip installs below /usr/local for the interpreter in /usr.
    `${prefix}/local/lib/python${version!}/dist-packages`,
    ...below(`${prefix}/local`),
    ...(userBase === undefined ? [] : below(userBase)),
  ];
  return packagesAt(sites, { version, conda: undefined, list });
}

/** A package in a later one of `sites` hides that in an earlier one. */
async function packagesAt(
  sites: readonly string[],
  {
    version,
    conda,
    list,
  }: { version: string | undefined; conda: readonly string[] | undefined; list: ListDirectory },
): Promise<string> {
  const found = new Map<string, string>();
  const add = (names: readonly string[] = [], pattern: RegExp) => {
    for (const each of names.toSorted()) {
      const [, name, release] = pattern.exec(each) ?? [];
      if (name !== undefined) found.set(name.toLowerCase().replace(/(?<!^)[-_.]+/g, "-"), release!);
    }
  };
  if (version !== undefined) found.set("python", version);
  add(conda, condaRecord);
  // These come last, because pip replaces a conda package without updating conda's record.
  for (const site of sites) add(await list(site), pythonRecord);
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
