/** Reads the values of a job's metrics file, which are stored with its run. */
import { parse } from "yaml";
import type { JobAttempt } from "../../lineage/runner.ts";
import { maxMetricsBytes } from "../../rpc/protocol/lineage/history.ts";
import { metricsLocationOf } from "../../rpc/protocol/lineage/job-validation.ts";
import type { RunJobTask } from "../../rpc/protocol/tasks.ts";
import { textOf } from "../../ufs/paths.ts";
import { OutputDirectory, openOutput, unusableOutput } from "./output-files.ts";
import { decodeText } from "../../lib/user-text.ts";

/** The file is parsed on the worker's event loop, so it must be small. */
const maxFileBytes = 64 * 1024;

/**
 * Returns the job's metrics as JSON, or undefined if it declares none. A file that cannot be used
 * yields the single value `error`, because failing would discard the job's other outputs.
 */
export async function readMetrics(
  { job, outputs }: RunJobTask,
  attempt: Pick<JobAttempt, "outputs" | "user">,
): Promise<string | undefined> {
  const location = metricsLocationOf(job.metrics, outputs);
  if (location === undefined) return undefined;
  const { path } = attempt.outputs[location.output]!;
  const name = textOf(outputs[location.output]!.path);
  try {
    const { file, size, shown } =
      location.below === ""
        ? await openOutput(path, attempt.user, name)
        : await (await OutputDirectory.at(path, attempt.user, name)).open(location.below);
    const content = Buffer.alloc(Math.min(size, maxFileBytes));
    await file.read(content, 0, content.length, 0).finally(() => file.close());
    if (size > maxFileBytes) throw unusableOutput(shown, "a metrics file has at most 64 KiB");
    return metricsOf(decodeText(content, `Cannot read "${shown}"`));
  } catch (error) {
    const [reason = ""] = (error instanceof Error ? error.message : String(error)).split("\n");
    return JSON.stringify({ error: reason.slice(0, 300) });
  }
}

/**
 * Flattens a JSON or YAML map to its numbers, booleans and strings, with nested keys joined by dots.
 * Skips lists, which hold series rather than results, and values beyond `maxMetricsBytes`.
 * @throws Error if the text is not such a map
 */
export function metricsOf(text: string): string {
  const top: unknown = parse(text, { mapAsMap: true, logLevel: "error", maxAliasCount: 0 });
  if (!(top instanceof Map)) throw new Error("The metrics file is not a JSON or YAML map");
  const values = new Map<string, unknown>();
  let size = 2;
  const add = (prefix: string, map: ReadonlyMap<unknown, unknown>) => {
    for (const [key, value] of map) {
      const name = prefix + String(key);
      if (value instanceof Map) add(`${name}.`, value);
      if (!["number", "boolean", "string"].includes(typeof value)) continue;
      // JSON has no NaN or Infinity.
      const stored = typeof value === "number" && !Number.isFinite(value) ? String(value) : value;
      size += Buffer.byteLength(JSON.stringify([name, stored]));
      if (size <= maxMetricsBytes) values.set(name, stored);
    }
  };
  add("", top);
  return JSON.stringify(Object.fromEntries(values));
}
