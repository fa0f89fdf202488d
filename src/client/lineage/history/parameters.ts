/** Merges the parameters of runs with those of their upstream runs, and sorts runs. */
import { WeirError } from "../../../lib/errors.ts";
import type { Metrics, RunInfo } from "../../../rpc/protocol/lineage/history.ts";
import { labelOf, type TracedRun } from "./upstream.ts";

type Parameters = Record<string, string>;

/** Returns a value's name as seen from `run`. That of an upstream job has the job as a prefix. */
export function qualified(name: string, owner: RunInfo, run: RunInfo): string {
  return owner.job === run.job ? name : `${labelOf(owner)}:${name}`;
}

/**
 * Returns the declared parameters of each run and its upstream runs. A name is qualified only if
 * two jobs give it different values within one of the runs, and then in all of the runs.
 */
export function declaredParameters(runs: readonly TracedRun[]): Parameters[] {
  const uses = runs.map((run) =>
    [...run.ancestors, run].flatMap((owner) =>
      Object.entries(owner.params).map(([name, value]) => ({ name, value, owner })),
    ),
  );
  const ambiguous = new Set(
    uses.flatMap((all) => {
      const last = new Map(all.map(({ name, value }) => [name, value]));
      return all.flatMap(({ name, value }) => (last.get(name) === value ? [] : name));
    }),
  );
  return uses.map((all, i) =>
    Object.fromEntries(
      all.map(({ name, value, owner }) => [
        ambiguous.has(name) ? qualified(name, owner, runs[i]!) : name,
        value,
      ]),
    ),
  );
}

/**
 * Returns the parameters of each run: the declared ones, and the commands and variables that
 * differ between the runs in a way that the declared ones do not explain. If the runs are those
 * of several jobs of a `foreach`, the parameter `item` tells the jobs apart.
 * @param options.showsNumbers Show variables that are numbers or booleans. Others may be secrets, and are
 *   replaced by labels that only tell them apart.
 */
export function parametersOf(
  runs: readonly TracedRun[],
  { showsNumbers = false } = {},
): Parameters[] {
  const isLoop = runs.some(({ job }) => job !== runs[0]!.job);
  const all = declaredParameters(runs).map(
    (declared, i): Parameters =>
      isLoop ? { item: labelOf(runs[i]!).replace(/^[^@]*@/, ""), ...declared } : declared,
  );
  const uses = runs.flatMap((run, row) => [...run.ancestors, run].map((owner) => ({ row, owner })));
  for (const job of Map.groupBy(uses, ({ owner }) => owner.job).values()) {
    // Oldest first, so that a new run does not change the labels.
    job.sort((a, b) => a.owner.id - b.owner.id);
    const owners = job.map(({ owner }) => owner);
    const add = (name: string, values: readonly (string | undefined)[]) => {
      for (const [i, { row, owner }] of job.entries())
        if (values[i] !== undefined) all[row]![qualified(name, owner, runs[row]!)] = values[i];
    };
    const commands = owners.map(({ argv }) => argv.join(" "));
    if (isUnexplained(owners, commands)) add("command", differingWords(commands));
    const names = new Set(owners.flatMap(({ environment }) => Object.keys(environment)));
    // The Python package passes the positions of functions in their files, only for tracebacks.
    names.delete("WEIR_SOURCE_LINES");
    for (const name of names) {
      const values = owners.map(({ environment }) =>
        Object.hasOwn(environment, name) ? environment[name] : undefined,
      );
      if (!isUnexplained(owners, values)) continue;
      const distinct = [...new Set(values)].filter((each) => each !== undefined);
      const shown = (value: string) =>
        showsNumbers && isPlainValue(value) ? value : `(hidden ${distinct.indexOf(value) + 1})`;
      add(
        `env.${name}`,
        values.map((value) => (value === undefined ? undefined : shown(value))),
      );
    }
  }
  return all;
}

/** Returns whether the runs' texts differ, other than in words that have a parameter's value. */
function isUnexplained(runs: readonly RunInfo[], texts: readonly (string | undefined)[]): boolean {
  const words = texts.map((text) => new Set(text?.split(/\s+/)));
  const common = words.reduce((a, b) => new Set([...a].filter((word) => b.has(word))));
  const byParameters = new Map<string, string | undefined>();
  return runs.some(({ params }, i) => {
    const key = JSON.stringify(params);
    if (byParameters.has(key)) return byParameters.get(key) !== texts[i];
    byParameters.set(key, texts[i]);
    const values = Object.values(params).flatMap((value) => value.split(/\s+/));
    const own = [...words[i]!].filter((word) => !common.has(word));
    return own.some((word) => !values.some((value) => word.includes(value)));
  });
}

/** Removes the words with which all commands begin and end, but leaves an option with its value. */
function differingWords(commands: readonly string[]): string[] {
  const all = commands.map((command) => command.trim().split(/\s+/));
  const shortest = Math.min(...all.map((words) => words.length));
  const isCommon = (at: number) => all.every((words) => words.at(at) === all[0]!.at(at));
  let [head, tail] = [0, 0];
  while (head < shortest - 1 && isCommon(head)) head++;
  while (head + tail < shortest - 1 && isCommon(-tail - 1)) tail++;
  if (all[0]![head - 1]?.startsWith("-") === true) head--;
  return all.map((words) => words.slice(head, words.length - tail).join(" "));
}

/** Returns whether a text is a boolean, or a decimal number that is too short to be a key. */
export function isPlainValue(text: string): boolean {
  return /^(true|false|[-+]?(\d{1,9}(\.\d*)?|\.\d+)(e[-+]?\d{1,3})?)$/i.test(text);
}

export interface RunOrder {
  /** A metric or parameter, largest first. `params.NAME` selects a parameter that a metric hides. */
  readonly sort?: string | undefined;
  readonly ascending?: boolean | undefined;
  readonly limit?: number | undefined;
}

/**
 * Sorts runs, which must be given newest first. Runs without the value come last, and equal ones
 * stay in order.
 * @throws WeirError `InvalidArgument` if no run has the value
 */
export function sortRuns<T extends { readonly params: Parameters; readonly metrics: Metrics }>(
  runs: readonly T[],
  { sort, ascending = false, limit }: RunOrder,
): T[] {
  if (sort === undefined) return (ascending ? runs.toReversed() : runs).slice(0, limit);
  const columns = [
    runs.map(({ metrics }) => ownValue(metrics, sort)),
    runs.map(({ params }) => ownValue(params, sort)),
    runs.map(({ params }) => ownValue(params, sort.replace(/^params\./, ""))),
  ];
  const values = columns.find((column) => column.some((value) => value !== undefined));
  if (values === undefined && runs.length > 0) {
    const names = new Set(runs.flatMap((run) => Object.keys({ ...run.metrics, ...run.params })));
    const expected =
      names.size === 0 ? "" : `; expected one of ${[...names].slice(0, 50).join(", ")}`;
    const reason = `no run has such a metric or parameter${expected.replace(/\p{Cc}/gu, "?")}`;
    throw new WeirError("InvalidArgument", `Cannot sort by "${sort}": ${reason}`);
  }
  const rows = runs.map((run, i) => ({ run, key: sortKeyOf(values![i]) }));
  rows.sort(({ key: a }, { key: b }) => a.rank - b.rank || (ascending ? 1 : -1) * compare(a, b));
  return rows.slice(0, limit).map(({ run }) => run);
}

/** Users choose the names, so `constructor` may be one. */
function ownValue(values: Metrics, name: string): Metrics[string] | undefined {
  return Object.hasOwn(values, name) ? values[name] : undefined;
}

/** In both directions, numbers come before texts, so that a loss of "NaN" is never the best. */
function sortKeyOf(value: Metrics[string] | undefined) {
  const text = String(value ?? "");
  const isNumber = text.trim() !== "" && Number.isFinite(Number(text));
  const rank = isNumber ? 0 : value === undefined ? 2 : 1;
  // The odd parts are the numbers in the text, so that "--lr 0.05" comes before "--lr 0.1".
  const parts = isNumber ? ["", text] : text.split(/(\d+(?:\.\d+)?(?:e[-+]?\d+)?)/);
  return { rank, parts };
}

function compare(...[a, b]: ReturnType<typeof sortKeyOf>[]): number {
  for (const [i, left] of a!.parts.entries()) {
    const right = b!.parts[i];
    if (right === undefined) return 1;
    const order = i % 2 === 1 ? Number(left) - Number(right) : left.localeCompare(right, "en");
    if (order !== 0) return order;
  }
  return a!.parts.length - b!.parts.length;
}
