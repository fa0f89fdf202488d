/** Compares the code, parameters, files and metrics of two runs and of their upstream runs. */
import { inflateSync } from "node:zlib";
import { createTwoFilesPatch, FILE_HEADERS_ONLY } from "diff";
import pMap from "p-map";
import type { LineageId } from "../../../lib/ids.ts";
import type { Metrics, RunInfo } from "../../../rpc/protocol/lineage/history.ts";
import { changedCode, type CodeFile } from "../../../rpc/protocol/lineage/job-code.ts";
import { moveBetween, movedJob } from "../../../rpc/protocol/lineage/job-location.ts";
import { packagesOf } from "../../../rpc/protocol/lineage/job-runtime.ts";
import type { LineageInfo } from "../../../rpc/protocol/lineage/jobs.ts";
import { declaredParameters, qualified } from "./parameters.ts";
import { labelOf, type TracedRun } from "./upstream.ts";

export type Change = "added" | "removed" | "modified";

interface Difference<T> {
  readonly name: string;
  readonly from: T | undefined;
  readonly to: T | undefined;
}

/** The names of an upstream job's values begin with the job and a colon. */
export interface RunDifferences {
  readonly from: number;
  readonly to: number;
  /** The upstream jobs whose runs differ, in dependency order. */
  readonly upstream: readonly Difference<number>[];
  readonly code: readonly { path: string; change: Change; patch: string | undefined }[];
  readonly parameters: readonly Difference<string>[];
  /** Variables, named `env.NAME`. The values may be secrets. */
  readonly environment: readonly Difference<string>[];
  /** The versions of the packages in the Python environment. */
  readonly packages: readonly Difference<string>[];
  readonly inputs: readonly { path: string; change: Change }[];
  readonly outputs: readonly { path: string; change: Change }[];
  /** All metrics, including those that are equal. */
  readonly metrics: readonly Difference<Metrics[string]>[];
}

/** A run's record, and its code files with their content. */
interface RunWithCode extends LineageInfo {
  readonly files: readonly CodeFile[];
}

const maxPatchedBytes = 512 * 1024;
/** Time for all patches of one comparison. They are computed on the event loop. */
const patchesMs = 1000;
const concurrency = 8;

export function metricsOf(run: { readonly metrics: string | undefined } | undefined): Metrics {
  return JSON.parse(run?.metrics ?? "{}") as Metrics;
}

/** @param load Returns a run's record and code. */
export async function compareRuns(
  from: TracedRun,
  to: TracedRun,
  load: (id: LineageId) => Promise<RunWithCode>,
): Promise<RunDifferences> {
  const jobs = new Map([...from.ancestors, ...to.ancestors].map((run) => [run.job, run]));
  const [older, newer] = [from, to].map((run) => new Map(run.ancestors.map((at) => [at.job, at])));
  const upstream = [...jobs]
    .map(([job, run]) => ({ run, sides: [older!.get(job), newer!.get(job)] as const }))
    .filter(({ sides }) => sides[0]?.id !== sides[1]?.id);
  const pairs = await pMap(
    [{ run: to, sides: [from, to] as const }, ...upstream],
    async ({ run, sides: [before, after] }) => {
      if (before === undefined || after === undefined) return [];
      const [a, b] = await Promise.all([load(before.id), load(after.id)]);
      return [{ run, before: { ...a, run: before.run }, after: { ...b, run: after.run } }];
    },
    { concurrency },
  );
  const endMs = performance.now() + patchesMs;
  const parts = pairs.flat().map(({ run, before, after }) => ({
    run,
    ...differencesOf(alignedWith(before, after), after, endMs),
  }));
  const named = <T>(valuesOf: (part: (typeof parts)[number]) => Difference<T>[]) =>
    parts.flatMap((part) =>
      valuesOf(part).map((each) => ({ ...each, name: qualified(each.name, part.run, to) })),
    );
  // Several jobs may share a script or an input.
  const byPath = <T extends { path: string }>(files: T[]) =>
    [...Map.groupBy(files, ({ path }) => path).values()].map((same) => same[0]!);
  const [before, after] = declaredParameters([from, to]);
  const declared = compareValues(before!, after!).filter(isChanged);
  return {
    from: from.id,
    to: to.id,
    upstream: upstream.map(({ run, sides }) => ({
      name: labelOf(run),
      from: sides[0]?.id,
      to: sides[1]?.id,
    })),
    code: byPath(parts.flatMap(({ code }) => code)),
    parameters: [
      ...declared.map((each) => ({ ...each, name: `params.${each.name}` })),
      ...named(({ settings }) => settings),
    ],
    environment: named(({ environment }) => environment),
    packages: named(({ packages }) => packages),
    inputs: byPath(parts.flatMap(({ inputs }) => inputs)),
    outputs: byPath(parts.flatMap(({ outputs }) => outputs)),
    metrics: named(({ metrics }) => metrics),
  };
}

function compareValues<T>(...sides: Readonly<Record<string, T>>[]): Difference<T>[] {
  const [before, after] = sides.map((values) => new Map(Object.entries(values)));
  const names = [...new Set([...before!.keys(), ...after!.keys()])];
  return names.map((name) => ({ name, from: before!.get(name), to: after!.get(name) }));
}

function isChanged({ from, to }: Difference<unknown>): boolean {
  return from !== to;
}

type Side = RunWithCode & Pick<RunInfo, "run">;

/** Returns a run as if its project had been at the location of the run `to`. */
function alignedWith(run: Side, to: Side): Side {
  const job = movedJob(run.job, moveBetween(run.job, to.job));
  const files = run.files.map((file, i) => ({ ...file, path: job.code!.files[i]!.path }));
  return { ...run, job, files };
}

function differencesOf(from: Side, to: Side, endMs: number) {
  const changed = <T>(valuesOf: (run: Side) => Readonly<Record<string, T>>) =>
    compareValues(valuesOf(from), valuesOf(to)).filter(isChanged);
  const changedFiles = (valuesOf: (run: Side) => (readonly [string, string])[]) =>
    changed((run) => Object.fromEntries(valuesOf(run))).map((each) => ({
      path: each.name,
      change: changeOf(each.from, each.to),
    }));
  return {
    code: changedCode(from.job.code, to.job.code).map((path) => {
      const [before, after] = [from, to].map(({ files }) =>
        files.find((each) => each.path === path),
      );
      return {
        path,
        change: changeOf(before, after),
        patch: patchOf(path, [before, after], endMs),
      };
    }),
    settings: changed(settingsOf),
    packages: changed(({ runtime }) => packagesOf(runtime)),
    environment: changed(({ job }) => ({ ...job.environment, WEIR_SOURCE_LINES: "" })).map(
      (each) => ({ ...each, name: `env.${each.name}` }),
    ),
    inputs: changedFiles(({ inputs, history }) =>
      inputs.map(({ path }, index) => [path, history?.inputDigests?.[index] ?? ""]),
    ),
    outputs: changedFiles(({ outputs }) => outputs.map(({ path, hash = "" }) => [path, hash])),
    metrics: compareValues(metricsOf(from.run), metricsOf(to.run)),
  };
}

function changeOf(before: unknown, after: unknown): Change {
  if (before === undefined) return "added";
  return after === undefined ? "removed" : "modified";
}

function settingsOf({ job, runtime }: LineageInfo): Record<string, string> {
  const { argv, shell, directory, cpuMillis, memoryBytes, deterministic } = job;
  const words = argv.map((each) =>
    shell !== true && /\s|^$/.test(each) ? JSON.stringify(each) : each,
  );
  const resources = { cpuMillis, memoryBytes, gpus: job.gpus, image: runtime?.image };
  const settings = { command: words.join(" "), directory, ...resources, deterministic };
  return Object.fromEntries(
    Object.entries(settings).flatMap(([key, value]) =>
      value === undefined || value === true ? [] : [[key, String(value)] as const],
    ),
  );
}

function patchOf(path: string, files: readonly (CodeFile | undefined)[], endMs: number) {
  const timeout = endMs - performance.now();
  if (timeout <= 0) return undefined;
  const [before, after] = files.map((file) => (file === undefined ? "" : textOf(file)));
  if (before === undefined || after === undefined) return undefined;
  const options = { context: 3, timeout, headerOptions: FILE_HEADERS_ONLY };
  return createTwoFilesPatch(path, path, before, after, undefined, undefined, options);
}

/** Returns a file's content, or undefined if it is large, damaged or not text. */
function textOf({ data }: CodeFile): string | undefined {
  try {
    const content = inflateSync(data!, { maxOutputLength: maxPatchedBytes });
    return content.includes(0) ? undefined : content.toString();
  } catch {
    return undefined;
  }
}
