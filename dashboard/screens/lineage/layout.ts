/**
 * Positions the jobs of a lineage graph. Each connected pipeline is laid out separately.
 *
 * dagre lays out pipelines of ordinary size. Larger ones go on a grid, because dagre overflows a
 * web worker's stack on a chain of 1,000 jobs, and draws a wide fan as one unreadable column.
 */
import { graphlib, layout } from "@dagrejs/dagre";
import {
  arrow,
  type Dependencies,
  type Layout,
  nodeHeight,
  nodeWidth,
  type Point,
  type Size,
} from "./geometry.ts";

const gap = { x: 48, y: 20, pipeline: 36 };
const cell = { width: nodeWidth + gap.x, height: nodeHeight + gap.y };
/** The preferred ratio of width to height. */
const aspect = 2;
/** dagre adds a node for each stage that an edge spans, so its cost depends on `spans`. */
const dagreLimits = { jobsPerStage: 40, spans: 400 };

interface Placement extends Size {
  readonly centreOf: (id: number) => Point;
  readonly bendsOf: (from: number, to: number) => readonly Point[];
}

interface GridPoint extends Point {
  readonly rowTop: number;
}

/** Lays out jobs that are given in dependency order. No two boxes overlap. */
export function layOut(jobs: readonly Dependencies[]): Layout {
  const parts = pipelinesOf(jobs).map((members) => ({ members, ...place(members) }));
  const area = parts.reduce(
    (sum, each) => sum + (each.width + gap.x) * (each.height + gap.pipeline),
    0,
  );
  const rowWidth = Math.max(Math.sqrt(area * aspect), ...parts.map((each) => each.width));
  const centres = new Map<number, Point>();
  const edges: Layout["edges"][number][] = [];
  let [left, top, width, height] = [0, 0, 0, 0];
  for (const part of parts) {
    if (left + part.width > rowWidth) [left, top] = [0, height + gap.pipeline];
    const moved = ({ x, y }: Point) => ({ x: Math.round(left + x), y: Math.round(top + y) });
    for (const { id: to, parents } of part.members) {
      centres.set(to, moved(part.centreOf(to)));
      for (const from of parents) {
        const bends = part.bendsOf(from, to).map(moved);
        edges.push({ from, to, line: arrow(centres.get(from)!, centres.get(to)!, bends) });
      }
    }
    width = Math.max(width, left + part.width);
    height = Math.max(height, top + part.height);
    left += part.width + gap.x;
  }
  return { centres, edges, width, height };
}

/** Returns the connected components, keeping the order of the jobs. */
function pipelinesOf(jobs: readonly Dependencies[]): Dependencies[][] {
  const neighbours = new Map(jobs.map(({ id, parents }) => [id, [...parents]]));
  for (const { id, parents } of jobs) for (const each of parents) neighbours.get(each)!.push(id);
  const pipelineOf = new Map<number, Dependencies[]>();
  for (const job of jobs) {
    if (!pipelineOf.has(job.id)) {
      const members: Dependencies[] = [];
      const reached = new Set([job.id]);
      for (const id of reached) {
        pipelineOf.set(id, members);
        for (const each of neighbours.get(id)!) reached.add(each);
      }
    }
    pipelineOf.get(job.id)!.push(job);
  }
  return [...new Set(pipelineOf.values())];
}

function place(jobs: readonly Dependencies[]): Placement {
  const depths = new Map<number, number>();
  const stages: number[][] = [];
  let spans = 0;
  for (const { id, parents } of jobs) {
    const depth = Math.max(0, ...parents.map((each) => depths.get(each)! + 1));
    depths.set(id, depth);
    (stages[depth] ??= []).push(id);
    for (const each of parents) spans += depth - depths.get(each)!;
  }
  const isChain = stages.length === jobs.length && spans === jobs.length - 1;
  const isWide = stages.some((stage) => stage.length > dagreLimits.jobsPerStage);
  return isChain || isWide || spans > dagreLimits.spans ? onGrid(stages) : withDagre(jobs);
}

function withDagre(jobs: readonly Dependencies[]): Placement {
  const graph = new graphlib.Graph();
  const whole = { rankdir: "LR", ranksep: gap.x, nodesep: gap.y, edgesep: 8, width: 0, height: 0 };
  graph.setGraph(whole);
  for (const { id, parents } of jobs) {
    graph.setNode(String(id), { width: nodeWidth, height: nodeHeight });
    for (const parent of parents) graph.setEdge(String(parent), String(id), {});
  }
  layout(graph);
  return {
    width: whole.width,
    height: whole.height,
    centreOf: (id) => graph.node(String(id)) as Point,
    // Every second point lies in a stage that the edge passes. It must clear that stage's boxes.
    bendsOf: (from, to) =>
      (graph.edge(String(from), String(to)) as { points: Point[] }).points
        .slice(1, -1)
        .filter((_, i) => i % 2 === 1)
        .flatMap(({ x, y }) => [-1, 1].map((side) => ({ x: x + (side * nodeWidth) / 2, y }))),
  };
}

/** Splits wide stages into several columns, and folds a long pipeline into alternating rows. */
function onGrid(stages: readonly number[][]): Placement {
  const area = stages.flat().length * cell.width * cell.height;
  const perColumn = Math.ceil(Math.sqrt(area / aspect) / cell.height);
  const columns = stages.flatMap((stage) => chunks(stage, perColumn));
  const perRow = Math.min(columns.length, Math.floor(Math.sqrt(area * aspect) / cell.width) + 3);
  const centres = new Map<number, GridPoint>();
  let top = 0;
  chunks(columns, perRow).forEach((row, rowIndex) => {
    const tallest = Math.max(...row.map((column) => column.length));
    row.forEach((column, i) => {
      const x = (rowIndex % 2 === 0 ? i : perRow - 1 - i) * cell.width + nodeWidth / 2;
      const y = top + ((tallest - column.length) * cell.height + nodeHeight) / 2;
      column.forEach((id, j) => centres.set(id, { x, y: y + j * cell.height, rowTop: top }));
    });
    top += tallest * cell.height;
  });
  return {
    width: perRow * cell.width - gap.x,
    height: top - gap.y,
    centreOf: (id) => centres.get(id)!,
    bendsOf: (from, to) => betweenBoxes(centres.get(from)!, centres.get(to)!),
  };
}

/** Routes an edge along the grid's gaps. Behind other boxes, it would seem to connect them. */
function betweenBoxes(from: GridPoint, to: GridPoint): Point[] {
  const dx = to.x - from.x;
  if (Math.abs(dx) + Math.abs(to.y - from.y) <= (dx === 0 ? cell.height : cell.width)) return [];
  const reach = ((Math.sign(dx) || 1) * cell.width) / 2;
  const [start, end] = [
    { x: from.x + reach, y: from.y },
    { x: to.x - reach, y: to.y },
  ];
  const y = to.rowTop - gap.y / 2;
  return start.x === end.x ? [start, end] : [start, { x: start.x, y }, { x: end.x, y }, end];
}

function chunks<T>(items: readonly T[], size: number): T[][] {
  const length = Math.ceil(items.length / size);
  return Array.from({ length }, (_, i) => items.slice(i * size, (i + 1) * size));
}
