/** The software with which a job ran, apart from its recorded code: its image, packages and modules. Pure. */
import { fieldSince } from "../../../lib/codec/additions.ts";
import { bytes, type Infer, optional, struct, text } from "../../../lib/codec/schema.ts";

/** Limit on the JSON text of a run's packages, which every master stores. About 700 fit. */
export const maxPackagesBytes = 16 * 1024;

/** Versions by the names of packages. */
export type Packages = Readonly<Record<string, string>>;

export const jobRuntime = struct({
  /** The container image, even if it was the default. */
  image: optional(text),
  /** `Packages` as JSON. Absent if the job has no Python that its worker can see. */
  packages: optional(text),
  /** The hashes of the modules that it imported from the worker. Only workers decode them. */
  modules: fieldSince(18, bytes),
});
export type JobRuntime = Infer<typeof jobRuntime>;

/** Returns the path of the job's virtual or conda environment, if it has one. */
export function pythonPrefixOf(environment: Readonly<Record<string, string>>): string | undefined {
  const prefix = environment["VIRTUAL_ENV"] ?? environment["CONDA_PREFIX"];
  return prefix?.startsWith("/") === true ? prefix : undefined;
}

export function packagesOf(runtime: Pick<JobRuntime, "packages"> | undefined): Packages {
  return JSON.parse(runtime?.packages ?? "{}") as Packages;
}

/** Describes each package that was added, removed or replaced, sorted by name. */
export function packageChanges(from: Packages, to: Packages): string[] {
  const [before, after] = [new Map(Object.entries(from)), new Map(Object.entries(to))];
  return [...new Set([...before.keys(), ...after.keys()])].sort().flatMap((name) => {
    const [old, now] = [before.get(name), after.get(name)];
    if (old === now) return [];
    if (old === undefined) return `${name} ${now!} added`;
    return now === undefined ? `${name} ${old} removed` : `${name} ${old} -> ${now}`;
  });
}
