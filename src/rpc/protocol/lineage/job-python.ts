/** Finds out from a job's definition where its Python packages are. Pure. */
import { type Infer, list, optional, struct, text } from "../../../lib/codec/schema.ts";
import type { Job } from "./jobs.ts";
import { pathWord } from "./job-code.ts";
import { pythonPrefixOf } from "./job-runtime.ts";
import { defaultJobPath } from "./job-validation.ts";

/** All paths are absolute. */
export const jobPython = struct({
  /** The virtual or conda environment. The other fields apply only without one. */
  prefix: optional(text),
  /** The locations of the interpreter, in search order. */
  programs: list(text),
  /** Python's `site.USER_BASE`. A job has none unless it sets one, because its home is empty. */
  userBase: optional(text),
});
export type JobPython = Infer<typeof jobPython>;

const maxPrefixes = 32;

/**
 * Returns the job's environment, or else the interpreter that it names. For a job that only has
 * Python code, that is `python3`. Returns undefined for other jobs, which the system's Python
 * packages do not concern.
 */
export function pythonOf({ argv, environment, code }: Job): JobPython | undefined {
  const prefix = pythonPrefixOf(environment);
  if (prefix !== undefined) return { prefix, programs: [], userBase: undefined };
  const words = argv.flatMap((each) => each.match(pathWord) ?? []);
  const named = words.find((word) => /^(\/(.*\/)?)?python(\d[\d.]*t?)?$/.test(word));
  if (named === undefined && code?.files.some(({ path }) => path.endsWith(".py")) !== true)
    return undefined;
  const { PATH = defaultJobPath, HOME, PYTHONUSERBASE, PYTHONNOUSERSITE } = environment;
  const prefixes = named?.startsWith("/")
    ? [named]
    : PATH.split(":").map((directory) => `${directory}/${named ?? "python3"}`);
  const userBase = PYTHONUSERBASE || (HOME && `${HOME}/.local`);
  return {
    prefix: undefined,
    programs: prefixes.filter((path) => path.startsWith("/")).slice(0, maxPrefixes),
    userBase: !PYTHONNOUSERSITE && userBase?.startsWith("/") ? userBase : undefined,
  };
}
