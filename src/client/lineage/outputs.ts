/** Prepares the paths that a user names as a job's outputs. */
import { posix } from "node:path";
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import { validateDefinition } from "../../rpc/protocol/lineage/job-validation.ts";
import { type ParentAndName, splitPath } from "../path-names.ts";
import type { Paths } from "../paths.ts";
import type { JobDefinition } from "./incremental-runs/definition.ts";

/** Parses a declared output, which is a directory if it ends in "/". */
export function parseOutput(declared: string) {
  const kind = declared.endsWith("/") ? ("directory" as const) : undefined;
  return { path: declared.replace(/(?<=[^/])\/+$/, ""), kind };
}

/**
 * Checks a definition before any of its files is synced, read, persisted or created.
 * @throws WeirError `InvalidArgument`; `AlreadyExists` for an output that is declared twice
 */
export function requireRecordable({ job, inputs, outputs }: JobDefinition): void {
  const refuse = (reason: string, code: WeirError["code"] = "InvalidArgument") => {
    throw new WeirError(code, `Cannot record the lineage: ${reason}`);
  };
  const files = { inputs: inputs.map((path) => ({ path })), outputs: outputs.map(parseOutput) };
  const problem = validateDefinition({ job, ...files });
  if (problem !== undefined) refuse(problem);
  // With a final slash, a directory sorts immediately before the paths below it.
  const sorted = outputs.map((path) => ["", ...splitPath(path), ""].join("/")).sort();
  if (sorted[0] === "/") refuse('output "/" is the root; use a subdirectory');
  // The job would find such an input in the place of its output.
  for (const input of inputs.map((path) => ["", ...splitPath(path), ""].join("/"))) {
    const output = sorted.find((each) => input.startsWith(each));
    if (output) refuse(`output "${output.slice(0, -1)}" would replace an input of the job`);
  }
  for (const [i, each] of sorted.slice(1).entries()) {
    if (!each.startsWith(sorted[i]!)) continue;
    const [path, above] = [each.slice(0, -1), sorted[i]!.slice(0, -1)];
    if (path === above) refuse(`"${path}" is declared twice`, "AlreadyExists");
    refuse(`output "${path}" is inside output "${above}"; declare only one of them`);
  }
}

/**
 * Resolves an output's directory entry, and creates its missing parents.
 * @throws WeirError `InvalidArgument` if they would be inside another job's output
 */
export async function locateOutput(paths: Paths, path: string): Promise<ParentAndName> {
  const location = await paths.parentAndNameOf(path).catch(undefinedOn("NotFound"));
  if (location !== undefined) return location;
  const directory = posix.dirname(path);
  const { parent, name } = await locateOutput(paths, directory);
  if ((await paths.inodes.getStatus(parent)).lineageId !== undefined) {
    const reason = "it is inside a directory that a job produces";
    throw new WeirError("InvalidArgument", `Cannot create "${directory}": ${reason}`);
  }
  await paths.inodes
    .mkdir(parent, name, { mode: 0o755, ...paths.owner })
    .catch(undefinedOn("AlreadyExists"));
  return paths.parentAndNameOf(path);
}
