/** Makes a job run in the user's Python virtual environment or conda environment. */
import { dirname, join, resolve } from "node:path";
import { defaultJobPath } from "../../../rpc/protocol/lineage/job-validation.ts";
import type { Job } from "../../../rpc/protocol/lineage/jobs.ts";
import { isEnvironment, kindAt } from "./local-files.ts";

/**
 * Returns the job set up to run in a Python environment: the one that contains the job's program,
 * or else the one active in `env`. A program in that environment is given by absolute path, so that
 * a worker without the environment fails instead of running another interpreter. The job's own
 * environment variables take precedence.
 */
export async function withInterpreter(
  job: Job,
  cwd: string,
  env: Readonly<Record<string, string | undefined>>,
): Promise<Job> {
  const [first = "", ...rest] = job.argv;
  const program = job.shell === true ? first.split(" ")[0]! : first;
  const named = program.includes("/") ? resolve(cwd, program) : undefined;
  const isInside = named !== undefined && (await isEnvironment(dirname(dirname(named))));
  const active = "PATH" in job.environment ? undefined : env["VIRTUAL_ENV"] || env["CONDA_PREFIX"];
  const prefix = isInside ? dirname(dirname(named)) : active && resolve(cwd, active);
  if (!prefix) return job;
  const bin = join(prefix, "bin");
  const isConda = (await kindAt(join(prefix, "conda-meta"))) !== undefined;
  const environment = {
    [isConda ? "CONDA_PREFIX" : "VIRTUAL_ENV"]: prefix,
    PATH: `${bin}:${defaultJobPath}`,
    ...job.environment,
  };
  const path = named ?? join(bin, program);
  if (dirname(path) !== bin || (await kindAt(path)) !== "file") return { ...job, environment };
  const needsQuotes = job.shell === true && /[^\w/.-]/.test(path);
  const word = needsQuotes ? `'${path.replaceAll("'", "'\\''")}'` : path;
  return { ...job, environment, argv: [word + first.slice(program.length), ...rest] };
}
