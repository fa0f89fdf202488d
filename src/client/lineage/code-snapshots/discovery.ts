/** Finds the local files that a job's command refers to. */
import { dirname, isAbsolute, join, resolve } from "node:path";
import { pathWord } from "../../../rpc/protocol/lineage/job-code.ts";
import type { Job } from "../../../rpc/protocol/lineage/jobs.ts";
import { pythonImports, pythonModule } from "./imports.ts";
import { isEnvironment, isScript, kindAt } from "./local-files.ts";

/**
 * Matches paths of installed software. Such files are not uploaded with a job, because a copy may
 * not work; workers must have their own installation.
 */
const installedPath =
  /^\/(usr(?!\/src\/)|s?bin|lib\w*|etc|nix|snap)\/|\/(node_modules|site-packages|shims)\//;

/** Returns whether a file belongs to the system or to a Python environment. */
async function isInstalled(path: string): Promise<boolean> {
  if (installedPath.test(path)) return true;
  return dirname(path).endsWith("/bin") && isEnvironment(dirname(dirname(path)));
}

/**
 * Returns the local files to upload for a command: the scripts in its arguments, and any other file
 * given by a relative path. The job would not otherwise find them in its working directory,
 * `startsIn`.
 */
export async function namedFiles(job: Job, startsIn: string): Promise<string[]> {
  const found: string[] = [];
  const [program = "", ...rest] = job.argv;
  // Skip a program name without a slash: it is looked up in PATH, not in the working directory.
  const args = job.shell === true || program.includes("/") ? job.argv : rest;
  for (const word of new Set(args.flatMap(candidatesIn))) {
    const path = resolve(startsIn, word);
    if ((await kindAt(path)) !== "file" || (await isInstalled(path))) continue;
    const isOnMount = job.mount !== undefined && path.startsWith(join(job.mount.point, "/"));
    if ((!isAbsolute(word) && !isOnMount) || (await isScript(path))) found.push(path);
  }
  const command = job.argv.join(" ");
  const roots = [startsIn, ...pythonPath(job, startsIn)];
  for (const [, name] of command.matchAll(/python[\d.]*'? (?:-\w+ )*-m ?([\w.]+)/g)) {
    found.push(...(await pythonModule(`${name}.__main__`, roots)));
  }
  const inline = /python[\d.]*'? (?:-\w+ )*-c ["']?(.*)/s.exec(command)?.[1] ?? "";
  return [...found, ...(await pythonImports(inline, startsIn, roots))];
}

/**
 * Returns the parts of a command argument that may be file names: the whole argument, its quoted
 * strings and its words. Targets of `>` redirections are left out.
 */
function candidatesIn(argument: string): string[] {
  const text = argument.replace(/>\s*\S+/g, "");
  const quoted = [...text.matchAll(/(["'])(.*?)\1/g)].map((match) => match[2]!);
  return [argument, ...quoted, ...(text.match(pathWord) ?? [])];
}

/** Returns the directories in which the job's scripts may find local modules. */
export function importRoots(job: Job, startsIn: string, scripts: readonly string[]): string[] {
  return [...new Set([startsIn, ...scripts.map(dirname), ...pythonPath(job, startsIn)])];
}

function pythonPath({ environment }: Job, startsIn: string): string[] {
  const paths = environment["PYTHONPATH"]?.split(":").map((path) => resolve(startsIn, path));
  return paths?.filter((path) => !installedPath.test(`${path}/`)) ?? [];
}
