/** Parses a YAML pipeline file into jobs in dependency order. Errors include line numbers. */
import { isMap, isScalar, isSeq, LineCounter, parseDocument } from "yaml";
import * as z from "zod";
import { atMountPoint } from "../client/admin/lineages.ts";
import { WeirError } from "../lib/errors.ts";
import { validateJob } from "../rpc/protocol/job-validation.ts";
import type { Job } from "../rpc/protocol/namespace.ts";
import { parsePath } from "./paths.ts";
import { parseDuration, parseSize } from "./units.ts";

/** A named job. Its inputs and outputs are namespace paths. */
export interface PipelineJob {
  readonly name: string;
  readonly inputs: readonly string[];
  readonly outputs: readonly string[];
  readonly job: Job;
}

const defaultTimeoutMs = 600_000;

const path = z.string().transform((text, context) => {
  try {
    return parsePath(text);
  } catch {
    context.addIssue("expected an absolute path, such as /logs/monday");
    return z.NEVER;
  }
});
const expectedPaths = "expected a path, or a list of them";
const paths = z.preprocess(
  (value) => (typeof value === "string" ? [value] : value),
  z.array(path, expectedPaths),
);
/** A schema for values with units, such as `90s` or `2GiB`. */
const measure = (parse: (text: string) => number) =>
  z
    .union([z.string(), z.number()], "expected a value such as 90s or 2GiB")
    .transform((value, context) => {
      try {
        return parse(String(value));
      } catch (error) {
        context.addIssue(error instanceof Error ? error.message : String(error));
        return z.NEVER;
      }
    });
const plain = z.union([z.string(), z.number(), z.boolean()], "expected a string");
const texts = z.record(z.string(), plain.transform(String));

const options = z.strictObject({
  env: texts.optional(),
  labels: texts.optional(),
  timeout: measure(parseDuration).optional(),
  stdout: z.boolean().optional(),
  directory: z.string().optional(),
  mountPoint: z.string().optional(),
  deterministic: z.boolean().optional(),
  attempts: z.number().int().min(1).max(100).optional(),
  cpus: z.number().min(0.01).optional(),
  memory: measure(parseSize).optional(),
});
const jobSchema = options.extend({
  in: paths.default([]),
  out: paths.refine((made) => made.length > 0, expectedPaths),
  run: z.union(
    [z.string().min(1), z.array(plain.transform(String)).min(1)],
    'expected a shell command, such as sort "$WEIR_IN_0" > "$WEIR_OUT_0", or a list of a program and its arguments',
  ),
});
const file = z.strictObject({
  defaults: options.default({}),
  jobs: z
    .record(z.string().min(1), jobSchema)
    .refine((jobs) => Object.keys(jobs).length > 0, "expected at least one named job"),
});

type Place = readonly PropertyKey[];
interface ValidationError {
  readonly place: Place;
  readonly message: string;
}

/**
 * Returns a pipeline's jobs in topological order. `source` names the file in errors.
 * @throws WeirError `InvalidArgument` with one line per problem
 */
export function parsePipeline(text: string, source: string): readonly PipelineJob[] {
  const lines = new LineCounter();
  const document = parseDocument(text, { lineCounter: lines, prettyErrors: false });
  const refuse = (
    validationErrors: readonly { readonly line: number; readonly message: string }[],
  ) => {
    const details = validationErrors.map(({ line, message }) => `  line ${line}: ${message}`);
    return new WeirError("InvalidArgument", `Cannot use "${source}":\n${details.join("\n")}`);
  };
  if (document.errors.length > 0) {
    throw refuse(
      document.errors.map(({ pos, message }) => ({ line: lines.linePos(pos[0]).line, message })),
    );
  }
  const offsetOf = (place: Place) => lines.linePos(keyOffset(document.contents, place)).line;
  const withLine = ({ place, message }: ValidationError) => ({ line: offsetOf(place), message });
  const parsed = file.safeParse(document.toJS(), { reportInput: true });
  if (!parsed.success)
    throw refuse(parsed.error.issues.map((issue) => withLine(validationErrorOf(issue))));
  const { jobs, defaults } = parsed.data;
  const all = Object.entries(jobs).map(([name, job]) => jobOf(name, job, defaults));
  const validationErrors = [...validateJobs(all), ...validateOutputs(all)];
  if (validationErrors.length > 0) throw refuse(validationErrors.map(withLine));
  const { ordered, waiting } = inOrder(all);
  if (waiting.length === 0) return ordered;
  const names = waiting.map(({ name }) => `"${name}"`).join(", ");
  const message = `the jobs ${names} are blocked by a dependency cycle`;
  throw refuse([withLine({ place: ["jobs", waiting[0]!.name], message })]);
}

function validationErrorOf(issue: z.core.$ZodIssue): ValidationError {
  const shown = issue.path.slice(issue.path[0] === "jobs" ? 1 : 0).join(".");
  if (issue.code === "unrecognized_keys") {
    const [key = ""] = issue.keys;
    const at = shown === "" ? "" : ` of "${shown}"`;
    return { place: [...issue.path, key], message: `"${key}" is not a key${at}` };
  }
  const input = issue.input === undefined ? "missing" : JSON.stringify(issue.input);
  return { place: issue.path, message: `"${shown}" is ${input}: ${issue.message}` };
}

/**
 * Locates a key path in the YAML text, for error messages. Returns the character offset of the key,
 * or of its nearest ancestor if the key is missing.
 */
function keyOffset(contents: unknown, place: Place): number {
  let at = contents;
  let offset = 0;
  for (const part of place) {
    if (isMap(at)) {
      const pair = at.items.find(({ key }) => isScalar(key) && String(key.value) === String(part));
      if (pair === undefined || !isScalar(pair.key)) break;
      offset = pair.key.range?.[0] ?? offset;
      at = pair.value;
    } else if (isSeq(at)) {
      at = at.items[Number(part)];
      if (isScalar(at)) offset = at.range?.[0] ?? offset;
    } else break;
  }
  return offset;
}

function jobOf(
  name: string,
  definition: z.infer<typeof jobSchema>,
  defaults: z.infer<typeof options>,
): PipelineJob {
  const { in: inputs, out: outputs, run, ...own } = definition;
  const { timeout, stdout, directory, mountPoint, deterministic, attempts, cpus, memory } = {
    ...defaults,
    ...own,
  };
  return {
    ...{ name, inputs, outputs },
    job: {
      argv: typeof run === "string" ? [run] : run,
      environment: { ...defaults.env, ...own.env },
      timeoutMs: timeout ?? defaultTimeoutMs,
      captureStdout: stdout ?? false,
      shell: typeof run === "string" ? true : undefined,
      ...{ directory, attempts, memoryBytes: memory },
      ...atMountPoint(mountPoint),
      deterministic: deterministic === false ? false : undefined,
      cpuMillis: cpus === undefined ? undefined : Math.round(1000 * cpus),
      labels: { job: name, ...defaults.labels, ...own.labels },
    },
  };
}

function validateJobs(jobs: readonly PipelineJob[]): ValidationError[] {
  return jobs.flatMap(({ name, job }) => {
    const validationError = validateJob(job);
    return validationError === undefined
      ? []
      : [{ place: ["jobs", name], message: `"${name}": ${validationError}` }];
  });
}

function validateOutputs(jobs: readonly PipelineJob[]): ValidationError[] {
  const producers = new Map<string, string>();
  return jobs.flatMap(({ name, outputs }) =>
    outputs.flatMap((output) => {
      const other = producers.get(output);
      producers.set(output, name);
      if (other === undefined) return [];
      const message = `"${name}" and "${other}" both produce "${output}"`;
      return [{ place: ["jobs", name, "out"], message }];
    }),
  );
}

/**
 * Orders jobs so that each follows the jobs that produce its inputs, keeping the file's order where
 * possible. `waiting` lists the jobs blocked by a dependency cycle.
 */
function inOrder(jobs: readonly PipelineJob[]): {
  readonly ordered: readonly PipelineJob[];
  readonly waiting: readonly PipelineJob[];
} {
  const pendingOutputs = new Set(jobs.flatMap(({ outputs }) => outputs));
  const ordered: PipelineJob[] = [];
  let waiting = jobs;
  for (let before = Infinity; waiting.length > 0 && waiting.length < before; ) {
    before = waiting.length;
    waiting = waiting.filter((job) => {
      if (job.inputs.some((input) => pendingOutputs.has(input))) return true;
      for (const output of job.outputs) pendingOutputs.delete(output);
      ordered.push(job);
      return false;
    });
  }
  return { ordered, waiting };
}
