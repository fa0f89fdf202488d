/**
 * A pipeline as a file: jobs by their names, each with what it reads, makes and runs. Pure: text becomes jobs in an order in which they
 * can be recorded, or an error that says in which line what would be right.
 */
import { isMap, isScalar, isSeq, LineCounter, parseDocument } from "yaml";
import * as z from "zod";
import { atMountPoint } from "../client/admin/lineages.ts";
import { WeirError } from "../lib/errors.ts";
import { validateJob } from "../rpc/protocol/job-validation.ts";
import type { Job } from "../rpc/protocol/namespace.ts";
import { parsePath } from "./paths.ts";
import { parseDuration, parseSize } from "./units.ts";

/** Paths are those of the namespace. */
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
    context.addIssue("wanted an absolute path, such as /logs/monday");
    return z.NEVER;
  }
});
const wantedPaths = "wanted a path, or a list of them";
const paths = z.preprocess(
  (value) => (typeof value === "string" ? [value] : value),
  z.array(path, wantedPaths),
);
/** `90s`, `2GiB`: as on the command line. */
const measure = (parse: (text: string) => number) =>
  z
    .union([z.string(), z.number()], "wanted a text such as 90s or 2GiB")
    .transform((value, context) => {
      try {
        return parse(String(value));
      } catch (error) {
        context.addIssue(error instanceof Error ? error.message : String(error));
        return z.NEVER;
      }
    });
const plain = z.union([z.string(), z.number(), z.boolean()], "wanted a text");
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
const described = options.extend({
  in: paths.default([]),
  out: paths.refine((made) => made.length > 0, wantedPaths),
  run: z.union(
    [z.string().min(1), z.array(plain.transform(String)).min(1)],
    'wanted a text for the shell, such as sort "$WEIR_IN_0" > "$WEIR_OUT_0", or a list of a program and its arguments',
  ),
});
const file = z.strictObject({
  defaults: options.default({}),
  jobs: z
    .record(z.string().min(1), described)
    .refine((jobs) => Object.keys(jobs).length > 0, "wanted jobs by their names"),
});

type Place = readonly PropertyKey[];
interface ValidationError {
  readonly place: Place;
  readonly message: string;
}

/**
 * The jobs of a pipeline, each behind those that make its inputs. `source` is the name of the file, for messages.
 * @throws WeirError `InvalidArgument`: all that is wrong, one line each
 */
export function parsePipeline(text: string, source: string): readonly PipelineJob[] {
  const lines = new LineCounter();
  const document = parseDocument(text, { lineCounter: lines, prettyErrors: false });
  const refuse = (
    validationErrors: readonly { readonly line: number; readonly message: string }[],
  ) => {
    const said = validationErrors.map(({ line, message }) => `  line ${String(line)}: ${message}`);
    return new WeirError("InvalidArgument", `Cannot use "${source}":\n${said.join("\n")}`);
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
  const message = `each of the jobs ${names} waits for what another one makes: none can be the first`;
  throw refuse([withLine({ place: ["jobs", waiting[0]!.name], message })]);
}

function validationErrorOf(issue: z.core.$ZodIssue): ValidationError {
  const shown = issue.path.slice(issue.path[0] === "jobs" ? 1 : 0).join(".");
  if (issue.code === "unrecognized_keys") {
    const [key = ""] = issue.keys;
    const at = shown === "" ? "" : ` of "${shown}"`;
    return { place: [...issue.path, key], message: `"${key}" is no key${at}` };
  }
  const input = issue.input === undefined ? "missing" : JSON.stringify(issue.input);
  return { place: issue.path, message: `"${shown}" is ${input}: ${issue.message}` };
}

/** Where the last key of a place stands that the document has. */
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
  of: z.infer<typeof described>,
  defaults: z.infer<typeof options>,
): PipelineJob {
  const { in: inputs, out: outputs, run, ...own } = of;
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
  const makers = new Map<string, string>();
  return jobs.flatMap(({ name, outputs }) =>
    outputs.flatMap((output) => {
      const other = makers.get(output);
      makers.set(output, name);
      if (other === undefined) return [];
      const message = `"${name}" makes "${output}", which "${other}" makes already`;
      return [{ place: ["jobs", name, "out"], message }];
    }),
  );
}

/** Each behind those that make its inputs, otherwise as in the file; `waiting` are those that no order has room for. */
function inOrder(jobs: readonly PipelineJob[]): {
  readonly ordered: readonly PipelineJob[];
  readonly waiting: readonly PipelineJob[];
} {
  const unmade = new Set(jobs.flatMap(({ outputs }) => outputs));
  const ordered: PipelineJob[] = [];
  let waiting = jobs;
  for (let before = Infinity; waiting.length > 0 && waiting.length < before; ) {
    before = waiting.length;
    waiting = waiting.filter((job) => {
      if (job.inputs.some((input) => unmade.has(input))) return true;
      for (const output of job.outputs) unmade.delete(output);
      ordered.push(job);
      return false;
    });
  }
  return { ordered, waiting };
}
