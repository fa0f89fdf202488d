/** `weir lineage plan|graph`: show recovery plans and the dependencies between jobs. */
import { Option } from "commander";
import type { LineageNode } from "../../../rpc/protocol/namespace.ts";
import { withPaths } from "../../attempt.ts";
import type { CliContext, CommonOptions, AddCommand } from "../../context.ts";
import { printResult, countOf, durationText, table } from "../../format/output.ts";
import { parsePath, showPath } from "../../paths.ts";

interface GraphOptions extends CommonOptions {
  readonly format: "table" | "json" | "dot";
}

export function registerLineageGraph(command: AddCommand, context: CliContext): void {
  command("plan <path>", "Show the jobs that would run to recover a file", [
    "plan /logs.sorted",
  ]).action((path: string, options: CommonOptions) =>
    withPaths(context, options, ["plan", path], async (client, output) => {
      const steps = await client.lineages.plan(parsePath(path));
      printResult(output, { ...estimateOf(steps), steps: steps.map(nodeValue) }, () =>
        planText(steps),
      );
    }),
  );
  command("graph <path>", "Show the jobs that a file depends on, and those that depend on it", [
    "graph /logs.sorted",
    "graph /logs.sorted --format dot | dot -Tsvg > graph.svg",
  ])
    .addOption(
      new Option("--format <format>", "Output format")
        .choices(["table", "json", "dot"])
        .default("table"),
    )
    .action((path: string, options: GraphOptions) => {
      const operation = ["show the graph of", path] as const;
      return withPaths(context, options, operation, async (client, output) => {
        const nodes = await client.lineages.graph(parsePath(path));
        const json = output.json || options.format === "json";
        printResult({ ...output, json }, nodes.map(nodeValue), () =>
          options.format === "dot" ? dotOf(nodes) : nodeTable(nodes),
        );
      });
    });
}

function nodeValue(node: LineageNode): Record<string, unknown> {
  return { ...node, path: showPath(node.path) };
}

function labelOf({ name, path, outputs }: LineageNode): string {
  const files = outputs === 1 ? showPath(path) : `${showPath(path)} and ${outputs - 1} more`;
  return name === undefined ? files : `${files} (${name})`;
}

function nodeTable(nodes: readonly LineageNode[]): string {
  return table(
    ["LINEAGE", "STATE", "DURATION", "DEPENDS ON", "OUTPUTS"],
    nodes.map((node) => [
      node.id,
      node.state,
      node.durationMs === undefined ? "-" : durationText(node.durationMs),
      node.parents.join(" ") || "-",
      labelOf(node),
    ]),
  );
}

/**
 * Estimates the sequential and the fully parallel run time of a plan from each job's last run.
 * `unknown` counts the jobs that never ran.
 */
export function estimateOf(steps: readonly LineageNode[]): {
  readonly totalMs: number;
  readonly longestChainMs: number;
  readonly unknown: number;
} {
  const endMs = new Map<number, number>();
  let totalMs = 0;
  for (const { id, parents, durationMs = 0 } of steps) {
    const startMs = Math.max(0, ...parents.map((parent) => endMs.get(parent) ?? 0));
    endMs.set(id, startMs + durationMs);
    totalMs += durationMs;
  }
  const unknown = steps.filter(({ durationMs }) => durationMs === undefined).length;
  return { totalMs, longestChainMs: Math.max(0, ...endMs.values()), unknown };
}

function planText(steps: readonly LineageNode[]): string {
  if (steps.length === 0) return "Nothing to recompute: the file is intact";
  const { totalMs, longestChainMs, unknown } = estimateOf(steps);
  const never = unknown === 0 ? "" : `; ${countOf(unknown, "job")} never ran`;
  return `${nodeTable(steps)}${countOf(steps.length, "job")}: ${durationText(longestChainMs)} in parallel, ${durationText(totalMs)} sequentially${never}`;
}

/** Formats a Graphviz graph whose edges lead from producer jobs to consumer jobs. */
export function dotOf(nodes: readonly LineageNode[]): string {
  const shown = new Set(nodes.map(({ id }) => id));
  const lines = nodes.flatMap((node) => [
    `  ${node.id} [label=${JSON.stringify(`${node.id}: ${labelOf(node)}`)}, tooltip="${node.state}"];`,
    ...node.parents
      .filter((parent) => shown.has(parent))
      .map((parent) => `  ${parent} -> ${node.id};`),
  ]);
  return `digraph lineage {\n  rankdir=LR;\n  node [shape=box];\n${lines.join("\n")}\n}\n`;
}
