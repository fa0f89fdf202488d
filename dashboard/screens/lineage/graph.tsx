/**
 * Draws the lineage graph with a bounded number of elements. The edges share one path. Only jobs in
 * view get labels, and when there are too many of those, all jobs of a state share one path too.
 */
import { Maximize, Minus, Plus } from "lucide-preact";
import { useLayoutEffect, useMemo } from "preact/hooks";
import type { GraphNode } from "../../../src/api/schemas/lineage.ts";
import { Loading, Notice } from "../../components/status.tsx";
import { formatDuration, plural } from "../../lib/format.ts";
import { baseName, printable } from "../../lib/names.ts";
import { box, type Layout, nodeHeight, nodeWidth, type Point } from "./geometry.ts";
import { states } from "./states.tsx";
import { useLayout } from "./use-layout.ts";
import { useViewport } from "./use-viewport.ts";

const maxLabelledJobs = 150;
const readableScale = 0.55;
const zoomStep = 1.4;
const panStepPx = 80;
const half = { x: nodeWidth / 2, y: nodeHeight / 2 };
const directions: Record<string, Point> = {
  ArrowLeft: { x: -1, y: 0 },
  ArrowRight: { x: 1, y: 0 },
  ArrowUp: { x: 0, y: -1 },
  ArrowDown: { x: 0, y: 1 },
};

interface GraphProps {
  readonly nodes: readonly GraphNode[];
  /** The other jobs are dimmed. */
  readonly highlighted: ReadonlySet<number>;
  readonly stale: ReadonlySet<number>;
  readonly selected: number | undefined;
  readonly onSelect: (id: number | undefined) => void;
}

export function Graph(props: GraphProps) {
  const { layout, failed } = useLayout(props.nodes);
  if (failed) return <Notice tone="bad" title="Cannot draw the graph. Reload the page." />;
  return <div class="graph">{layout ? <Drawing {...props} layout={layout} /> : <Loading />}</div>;
}

function Drawing({
  nodes,
  highlighted,
  stale,
  selected,
  onSelect,
  layout,
}: GraphProps & { layout: Layout }) {
  const jobs = useMemo(
    () =>
      nodes.flatMap((node) => {
        const at = layout.centres.get(node.id);
        const look = `${states[node.state].look} ${highlighted.has(node.id) ? "" : "dimmed"}`;
        return at === undefined ? [] : [{ node, at, look }];
      }),
    [nodes, highlighted, layout],
  );
  const view = useViewport(layout, ({ x, y }) => {
    const hit = jobs.find(({ at }) => Math.abs(at.x - x) <= half.x && Math.abs(at.y - y) <= half.y);
    onSelect(hit?.node.id);
  });
  const current = jobs.find(({ node }) => node.id === selected);
  useLayoutEffect(() => {
    if (current === undefined || !view.isMeasured) return;
    if (view.scale < readableScale) view.moveTo(current.at, 0.9);
    else if (!view.shows(current.at, { x: -half.x, y: -half.y }))
      view.moveTo(current.at, view.scale);
  }, [current?.at.x, current?.at.y, view.isMeasured]);

  const edges = useMemo(() => {
    const own = layout.edges.filter(({ from, to }) => from === selected || to === selected);
    return [layout.edges, own].map((group, i) => (
      <path class={i === 0 ? "edges" : "edges own"} d={group.map(({ line }) => line).join("")} />
    ));
  }, [layout, selected]);
  const overview = useMemo(() => {
    const paths = new Map<string, string>();
    for (const { look, at } of jobs) paths.set(look, (paths.get(look) ?? "") + box(at));
    return [...paths].map(([look, d]) => <path key={look} class={`job-boxes ${look}`} d={d} />);
  }, [jobs]);
  const inView = jobs.filter(({ at }) => view.shows(at, half));

  const controls = [
    { label: "Zoom in", keys: ["+", "="], Icon: Plus, run: () => view.zoom(zoomStep) },
    { label: "Zoom out", keys: ["-"], Icon: Minus, run: () => view.zoom(1 / zoomStep) },
    { label: "Fit to view", keys: ["0"], Icon: Maximize, run: view.fit },
  ];
  const onKeyDown = (event: KeyboardEvent) => {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    if (event.key === "Escape") onSelect(undefined);
    controls.find(({ keys }) => keys.includes(event.key))?.run();
    const direction = directions[event.key];
    if (direction === undefined) return;
    event.preventDefault();
    if (event.shiftKey) view.pan(direction.x * panStepPx, direction.y * panStepPx);
    else if (current) onSelect(nearest(layout, current.at, direction) ?? selected);
    else onSelect((inView[0] ?? jobs[0])?.node.id);
  };

  return (
    <>
      <svg
        ref={view.ref}
        class={layout.edges.length > 400 ? "dense" : undefined}
        role="application"
        tabindex={0}
        aria-label={`Graph of ${plural(nodes.length, "job")}. Arrow keys select a job.`}
        onKeyDown={onKeyDown}
        {...view.handlers}
      >
        <g transform={view.transform} aria-hidden="true">
          {edges}
          {inView.length > maxLabelledJobs
            ? overview
            : inView.map((job) => (
                <JobBox key={job.node.id} {...job} isStale={stale.has(job.node.id)} />
              ))}
          {current && (
            <rect
              class="selection"
              x={current.at.x - half.x - 3}
              y={current.at.y - half.y - 3}
              width={nodeWidth + 6}
              height={nodeHeight + 6}
              rx={11}
            />
          )}
        </g>
      </svg>
      <p class="sr-only" aria-live="polite">
        {current && `Job ${selected}, ${printable(current.node.path)}, ${current.node.state}`}
      </p>
      <div class="pager">
        {controls.map(({ label, keys, Icon, run }) => (
          <button aria-label={label} title={`${label} (${keys[0]})`} onClick={run}>
            <Icon />
          </button>
        ))}
      </div>
    </>
  );
}

function JobBox({
  node,
  at,
  look,
  isStale,
}: {
  node: GraphNode;
  at: Point;
  look: string;
  isStale: boolean;
}) {
  const name = printable(node.name ?? baseName(node.path));
  const hasFinished = node.state === "cached" || node.state === "persisted";
  return (
    <g class={`job-box ${look}`} transform={`translate(${at.x - half.x} ${at.y - half.y})`}>
      <title>{printable(`${node.path}: ${node.command}`)}</title>
      <rect width={nodeWidth} height={nodeHeight} rx={8} />
      {/* A nested svg clips a name of wide characters. */}
      <svg width={nodeWidth - 6} height={nodeHeight}>
        <text x={12} y={20}>
          {name.replace(/^(.{10}).{2,}(.{9})$/u, "$1…$2")}
        </text>
      </svg>
      <text class="state" x={12} y={37}>
        {states[node.state].label}
        {isStale && " · Stale"}
        {!isStale &&
          hasFinished &&
          node.durationMs !== undefined &&
          ` · ${formatDuration(node.durationMs)}`}
      </text>
    </g>
  );
}

/** Returns the closest job in a direction, preferring one that lies straight ahead. */
function nearest({ centres }: Layout, from: Point, direction: Point): number | undefined {
  let best: { id?: number; cost: number } = { cost: Infinity };
  for (const [id, { x, y }] of centres) {
    const ahead = (x - from.x) * direction.x + (y - from.y) * direction.y;
    const aside = Math.abs((x - from.x) * direction.y + (y - from.y) * direction.x);
    const cost = ahead + 2 * aside;
    if (ahead > 0 && cost < best.cost) best = { id, cost };
  }
  return best.id;
}
