/** Parses a YAML pipeline file into jobs in dependency order. Errors include line numbers. */
import { isMap, isScalar, isSeq, LineCounter, parseDocument } from "yaml";
import * as z from "zod";
import { withMetrics } from "../../client/lineage/incremental-runs/definition.ts";
import { atMountPoint } from "../../client/lineage/lineages.ts";
import { inDependencyOrder, Producers } from "../../client/lineage/incremental-runs/producers.ts";
import { WeirError } from "../../lib/errors.ts";
import { validateJob } from "../../rpc/protocol/lineage/job-validation.ts";
import type { Job } from "../../rpc/protocol/lineage/jobs.ts";
import { parsePath } from "../paths.ts";
import { isSameKey, restoreText } from "./as-typed.ts";
import { type KeyPath, Template, type ValidationError } from "./template.ts";
import { parseDuration, parseSize } from "../format/units.ts";

/** A named job. Its inputs and outputs are namespace paths. */
export interface PipelineJob {
  readonly name: string;
  readonly inputs: readonly string[];
  readonly outputs: readonly string[];
  readonly job: Job;
  /** Local files and directories to snapshot, relative to the pipeline file. */
  readonly code: readonly string[];
  /** The key under `jobs` that defines the job. */
  readonly key: string;
}

const path = z.string().transform((text, context) => {
  try {
    return text.endsWith("/") ? parsePath(text).replace(/\/?$/, "/") : parsePath(text);
  } catch {
    context.addIssue("expected an absolute path, such as /logs/monday");
    return z.NEVER;
  }
});
const expectedPaths = "expected a path, or a list of them";
const oneOrMore = <T extends z.ZodType>(item: T) =>
  z.preprocess(
    (value) => (typeof value === "string" ? [value] : value),
    z.array(item, expectedPaths),
  );
const paths = oneOrMore(path);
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
/** `True` and `1.0` arrive as text, as do the values of `--param`. */
const flag = z.union(
  [z.boolean(), z.stringbool({ truthy: ["true"], falsy: ["false"] })],
  "expected true or false",
);
const numeric = (schema: z.ZodNumber) =>
  z.preprocess(
    (value) => (typeof value === "string" && value.trim() ? Number(value) : value),
    schema,
  );

const options = z.strictObject({
  env: texts.optional(),
  labels: texts.optional(),
  timeout: measure(parseDuration).optional(),
  stdout: flag.optional(),
  directory: plain.transform(String).optional(),
  mountPoint: z.string().optional(),
  deterministic: flag.optional(),
  resumable: flag.optional(),
  copyInputs: flag.optional(),
  checkpoint: z.enum(["eager", "lazy"]).optional(),
  code: oneOrMore(z.string()).optional(),
  attempts: numeric(z.number().int().min(1).max(100)).optional(),
  cpus: numeric(z.number().min(0.01)).optional(),
  memory: measure(parseSize).optional(),
  gpus: numeric(z.number().int().min(0)).optional(),
  partition: plain.transform(String).optional(),
  image: z.string().optional(),
  keepRuns: numeric(z.number().int().min(0).max(99)).optional(),
  keepFor: measure(parseDuration).optional(),
});
const jobSchema = options.extend({
  in: paths.default([]),
  out: paths.refine((made) => made.length > 0, expectedPaths),
  metrics: path.optional(),
  params: oneOrMore(z.string()).default([]),
  run: z.union(
    [z.string().min(1), z.boolean().transform(String), z.array(plain.transform(String)).min(1)],
    "expected a shell command, such as sort {in} > {out}, or a list of a program and its arguments",
  ),
});
const file = z.strictObject({
  name: plain.transform(String).pipe(z.string().min(1)).optional(),
  params: z.record(z.string(), z.unknown()).default({}),
  defaults: z.unknown().default({}),
  jobs: z
    .record(z.string().min(1), z.unknown(), "expected at least one named job")
    .refine((jobs) => Object.keys(jobs).length > 0, "expected at least one named job"),
});

/**
 * Returns a pipeline's jobs in topological order. `source` names the file in errors, and
 * `overrides` replace the values of its `params`.
 * @throws WeirError `InvalidArgument` with one line per problem
 */
export function parsePipeline(
  text: string,
  source: string,
  overrides: Readonly<Record<string, string>> = {},
): readonly PipelineJob[] {
  const lines = new LineCounter();
  const document = parseDocument(text, {
    lineCounter: lines,
    prettyErrors: false,
    merge: true,
    uniqueKeys: isSameKey,
  });
  const refuse = (
    validationErrors: readonly { readonly line: number; readonly message: string }[],
  ) => {
    const details = validationErrors.map(({ line, message }) => `  line ${line}: ${message}`);
    return new WeirError(
      "InvalidArgument",
      `Cannot use "${source}":\n${[...new Set(details)].join("\n")}`,
    );
  };
  const syntaxErrors =
    document.errors.length > 0
      ? document.errors.map(({ pos, message }) => ({ offset: pos[0], message }))
      : restoreText(document);
  if (syntaxErrors.length > 0) {
    throw refuse(
      syntaxErrors.map(({ offset, message }) => ({ line: lines.linePos(offset).line, message })),
    );
  }
  const offsetOf = (keyPath: KeyPath) => lines.linePos(keyOffset(document.contents, keyPath)).line;
  const withLine = ({ keyPath, message }: ValidationError) => ({
    line: offsetOf(keyPath),
    message,
  });
  const { jobs, errors } = expand(document.toJS() ?? {}, overrides);
  const producers = new Producers<PipelineJob>();
  errors.push(...validateJobs(jobs), ...addOutputs(jobs, producers));
  if (errors.length > 0) throw refuse(errors.map(withLine));
  // A job may write into a directory that it reads, so that is not a dependency on itself. Naming
  // its own output as an input is one, and is reported as a cycle.
  const parentsOf = (job: PipelineJob) =>
    producers
      .of(job.inputs)
      .filter((each) => each !== job || job.inputs.some((input) => job.outputs.includes(input)));
  const { ordered, blocked } = inDependencyOrder(new Map(jobs.map((job) => [job, parentsOf(job)])));
  if (blocked.length === 0) return ordered;
  const names = blocked.map(({ name }) => `"${name}"`).join(", ");
  const message = `the jobs ${names} are blocked by a dependency cycle`;
  throw refuse([withLine({ keyPath: ["jobs", blocked[0]!.key], message })]);
}

/** Expands a pipeline file's parameters and `foreach` loops, and validates the result. */
function expand(
  content: unknown,
  overrides: Readonly<Record<string, string>>,
): { jobs: PipelineJob[]; errors: ValidationError[] } {
  const errors: ValidationError[] = [];
  const check = <T>(schema: z.ZodType<T>, value: unknown, keyPath: KeyPath) => {
    const { data, error } = schema.safeParse(value, { reportInput: true });
    for (const issue of error?.issues ?? [])
      errors.push(validationErrorOf({ ...issue, path: [...keyPath, ...issue.path] }));
    return data;
  };
  const top = check(file, content, []);
  if (top === undefined) return { jobs: [], errors };
  const template = new Template(top.params, overrides);
  const prefix = top.name === undefined ? "" : String(template.fill(`${top.name}.`, ["name"]));
  const defaults = check(options, template.fill(top.defaults, ["defaults"]), ["defaults"]) ?? {};
  const jobs = Object.entries(top.jobs).flatMap(([key, body]) =>
    template.jobs(key, body).flatMap(({ name, definition }) => {
      const checked = check(jobSchema, withDefaultOutput(definition), ["jobs", key]);
      if (checked === undefined) return [];
      const found = jobOf({ key, name: prefix + name }, checked, defaults);
      const uses = { defaults: top.defaults, listed: checked.params, keyPath: ["jobs", key] };
      return { ...found, job: { ...found.job, params: template.paramsOf(body, uses) } };
    }),
  );
  return { jobs, errors: [...template.errors, ...errors] };
}

/** Lets a job whose only output is its metrics file leave out `out`. */
function withDefaultOutput(definition: unknown): unknown {
  const hasMetrics =
    typeof definition === "object" && definition !== null && "metrics" in definition;
  return hasMetrics ? { out: definition.metrics, ...definition } : definition;
}

function validationErrorOf(issue: z.core.$ZodIssue): ValidationError {
  const shown = issue.path
    .slice(issue.path[0] === "jobs" && issue.path.length > 1 ? 1 : 0)
    .join(".");
  if (issue.code === "unrecognized_keys") {
    const [key = ""] = issue.keys;
    const at = shown === "" ? "" : ` of "${shown}"`;
    return { keyPath: [...issue.path, key], message: `"${key}" is not a key${at}` };
  }
  const input = issue.input === undefined ? "missing" : JSON.stringify(issue.input);
  return { keyPath: issue.path, message: `"${shown}" is ${input}: ${issue.message}` };
}

/**
 * Locates a key path in the YAML text, for error messages. Returns the character offset of the key,
 * or of its nearest ancestor if the key is missing.
 */
function keyOffset(contents: unknown, keyPath: KeyPath): number {
  let at = contents;
  let offset = 0;
  for (const part of keyPath) {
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
  { key, name }: Pick<PipelineJob, "key" | "name">,
  definition: z.infer<typeof jobSchema>,
  defaults: z.infer<typeof options>,
): PipelineJob {
  const { in: inputs, out, run, metrics, ...own } = definition;
  const { timeout, stdout, directory, mountPoint, deterministic, attempts, cpus, memory } = {
    ...defaults,
    ...own,
  };
  return {
    key,
    name,
    inputs,
    outputs: withMetrics(out, metrics),
    code: [...(defaults.code ?? []), ...(own.code ?? [])],
    job: {
      argv: typeof run === "string" ? [run] : run,
      environment: { ...defaults.env, ...own.env },
      timeoutMs: timeout,
      captureStdout: stdout ?? false,
      shell: typeof run === "string" ? true : undefined,
      directory,
      attempts,
      memoryBytes: memory,
      gpus: own.gpus ?? defaults.gpus,
      partition: own.partition ?? defaults.partition,
      image: own.image ?? defaults.image,
      checkpoint: own.checkpoint ?? defaults.checkpoint,
      ...((own.resumable ?? defaults.resumable) && { resumable: true }),
      ...((own.copyInputs ?? defaults.copyInputs) && { copyInputs: true }),
      metrics,
      keepRuns: own.keepRuns ?? defaults.keepRuns,
      keepMs: own.keepFor ?? defaults.keepFor,
      ...atMountPoint(mountPoint),
      deterministic: deterministic === false ? false : undefined,
      cpuMillis: cpus === undefined ? undefined : Math.round(1000 * cpus),
      labels: { job: key, ...defaults.labels, ...own.labels },
    },
  };
}

function validateJobs(jobs: readonly PipelineJob[]): ValidationError[] {
  const names = new Set<string>();
  return jobs.flatMap(({ key, name, job }) => {
    const validationError = names.has(name) ? "two jobs have this name" : validateJob(job);
    names.add(name);
    return validationError === undefined
      ? []
      : [{ keyPath: ["jobs", key], message: `"${name}": ${validationError}` }];
  });
}

/** Indexes the jobs by their outputs, and reports outputs that overlap. */
function addOutputs(
  jobs: readonly PipelineJob[],
  producers: Producers<PipelineJob>,
): ValidationError[] {
  return jobs.flatMap((job) =>
    job.outputs.flatMap((output) => {
      const [other] = producers.overlapping(output);
      producers.add(job, [output]);
      if (other === undefined) return [];
      const message = `"${job.name}" and "${other.name}" both produce "${output}"`;
      return [{ keyPath: ["jobs", job.key, "out"], message }];
    }),
  );
}
