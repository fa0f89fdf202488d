/** Compares a job's definition with a recorded version. */
import { isDeepStrictEqual } from "node:util";
import { changedCode } from "../../../rpc/protocol/lineage/job-code.ts";
import type { Job, LineageInfo } from "../../../rpc/protocol/namespace.ts";
import type { LineageDefinition } from "../lineages.ts";
import { plainPath } from "./producers.ts";

export type JobDefinition = Pick<LineageDefinition, "name" | "inputs" | "outputs" | "job">;

/** Why a job is stale. Its strings are Unicode text, for display. */
export interface StaleReason {
  readonly kind: "new" | "input" | "code" | "parameter" | "output" | "upstream";
  readonly message: string;
  /** The file that changed. */
  readonly path?: string | undefined;
  /** The id of the stale upstream job. */
  readonly job?: number | undefined;
}

/** Returns the path of an input or output, with a final slash if it is a directory. */
export function declaredPath({ path, kind }: { path: string; kind?: string | undefined }): string {
  return kind === "directory" ? path.replace(/\/?$/, "/") : path;
}

export function definitionOf({ name, inputs, outputs, job }: LineageInfo): JobDefinition {
  return { name, inputs: inputs.map(({ path }) => path), outputs: outputs.map(declaredPath), job };
}

/** Lists the changes to a job's code and parameters. Omits values, which may be secrets. */
export function definitionChanges(record: LineageInfo, wanted: JobDefinition): StaleReason[] {
  const before = parametersOf(definitionOf(record));
  const after = parametersOf(wanted);
  const parameters = Object.keys({ ...before, ...after })
    .filter((key) => !isDeepStrictEqual(before[key], after[key]))
    .map((key): StaleReason => ({ kind: "parameter", message: `changed ${key}` }));
  const code = changedCode(record.job.code, wanted.job.code).map(
    (path): StaleReason => ({ kind: "code", message: `changed code "${path}"`, path }),
  );
  return [...code, ...parameters];
}

/** Returns the settings that cannot affect a job's result, with defaults filled in. */
export function settingsOf({ name, job }: Pick<JobDefinition, "name" | "job">) {
  const { labels, timeoutMs, attempts, checkpoint = "eager" } = job;
  return { name, labels: { ...labels }, timeoutMs, attempts, checkpoint };
}

/**
 * Returns the parameters that can affect a job's result, other than its code, with defaults filled
 * in.
 */
function parametersOf({ inputs, outputs, job }: JobDefinition): Record<string, unknown> {
  const { argv, shell = false, environment, mount, code, deterministic = true, ...rest } = job;
  const settings = settingsOf({ job });
  const others = Object.fromEntries(Object.entries(rest).filter(([key]) => !(key in settings)));
  const usesDirectory = mount !== undefined || (code?.files.length ?? 0) > 0;
  return {
    command: [shell, ...argv],
    "list of inputs": inputs.map(plainPath),
    "list of outputs": outputs.map((path) => [plainPath(path), path.endsWith("/")]),
    "working directory": usesDirectory ? code?.directory : undefined,
    "mount point": mountOf(mount),
    ...prefixed("variable", environment),
    ...prefixed("setting", { ...others, deterministic }),
  };
}

/**
 * Returns the mount settings to compare between job versions. Omits a traced job's placeholders
 * (names that it lists but does not read), because each version collects them again.
 */
function mountOf(mount: Job["mount"]): unknown {
  return mount && [mount.point, mount.directories, mount.trace?.listed, mount.trace?.made];
}

function prefixed(prefix: string, values: Readonly<Record<string, unknown>>) {
  return Object.fromEntries(
    Object.entries(values).map(([key, value]) => [`${prefix} ${key}`, value]),
  );
}
