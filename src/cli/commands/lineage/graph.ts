/** Shows the dependencies between jobs (`weir lineage graph`) and recovery plans. */
import { Option } from "commander";
import { estimateOf, graphOf, planOf } from "../../../api/lineage.ts";
import type { LineageNode } from "../../../rpc/protocol/lineage/jobs.ts";
import { withPaths } from "../../attempt.ts";
import type { CliContext, CommonOptions, AddCommand } from "../../context.ts";
import { printResult, countOf, type Output, table, jsonText } from "../../format/output.ts";
import { parsePath, showPath } from "../../paths.ts";
import { durationText } from "../../../lib/units.ts";

type ShownNode = Omit<LineageNode, "state"> & { readonly state: string };

interface GraphOptions extends CommonOptions {
  readonly format: "table" | "json" | "dot";
}

export function registerLineageGraph(command: AddCommand, context: CliContext): void {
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
        const statuses = await client.lineages.statuses({ path: parsePath(path), limit: 10_000 });
        if (output.json || options.format === "json") {
          output.write(`${jsonText(graphOf(statuses))}\n`);
        } else {
          const graph = statuses.jobs.map(({ node }) => node);
          const states = await client.jobs.states(graph.map(({ id }) => id));
          const nodes = graph.map((node) => ({
            ...node,
            state: states.get(node.id) ?? node.state,
          }));
          output.write(options.format === "dot" ? dotOf(nodes) : nodeTable(nodes));
        }
      });
    });
}

function labelOf({ name, path, outputs }: ShownNode): string {
  const files = outputs === 1 ? showPath(path) : `${showPath(path)} and ${outputs - 1} more`;
  return name === undefined ? files : `${files} (${name})`;
}

function nodeTable(nodes: readonly ShownNode[]): string {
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

export function printPlan(output: Output, steps: readonly LineageNode[]): void {
  printResult(output, planOf(steps), () => planText(steps));
}

function planText(steps: readonly LineageNode[]): string {
  if (steps.length === 0) return "Nothing to recompute: the file is intact";
  const { totalMs, longestChainMs, unknown } = estimateOf(steps);
  const never = unknown === 0 ? "" : `; ${countOf(unknown, "job")} never ran`;
  return `${nodeTable(steps)}${countOf(steps.length, "job")}: ${durationText(longestChainMs)} in parallel, ${durationText(totalMs)} sequentially${never}`;
}

/** Formats a Graphviz graph whose edges lead from producer jobs to consumer jobs. */
export function dotOf(nodes: readonly ShownNode[]): string {
  const shown = new Set(nodes.map(({ id }) => id));
  const lines = nodes.flatMap((node) => [
    `  ${node.id} [label=${jsonText(`${node.id}: ${labelOf(node)}`)}, tooltip="${node.state}"];`,
    ...node.parents
      .filter((parent) => shown.has(parent))
      .map((parent) => `  ${parent} -> ${node.id};`),
  ]);
  return `digraph lineage {\n  rankdir=LR;\n  node [shape=box];\n${lines.join("\n")}\n}\n`;
}
