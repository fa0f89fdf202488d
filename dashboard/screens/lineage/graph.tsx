/**
 * Draws the lineage graph with a bounded number of elements. The edges share one path. Only jobs in
 * view get labels, and when there are too many of those, all jobs of a state share one path too.
 */
import { Maximize, Minus, Plus } from "lucide-preact";
import { useLayoutEffect, useMemo } from "preact/hooks";
import { Loading, Notice } from "../../components/status.tsx";
import { plural } from "../../lib/format.ts";
import { printable } from "../../lib/names.ts";
import { navigate } from "../../lib/router.ts";
import { DataSetBox, JobBox } from "./boxes.tsx";
import { type DataSet, withDataSets } from "./data-sets.ts";
import { box, type Layout, maxSmallGraph, nodeHeight, nodeWidth, type Point } from "./geometry.ts";
import { type Job, states } from "./states.tsx";
import { useLayout } from "./use-layout.ts";
import { useViewport } from "./use-viewport.ts";

const maxLabelledJobs = 150;
/** Names are 10.5 pixels high at this scale. */
const readableScale = 0.78;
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
  readonly nodes: readonly Job[];
  /** The other jobs are dimmed. */
  readonly highlighted: ReadonlySet<number>;
  readonly selected: number | undefined;
  readonly onSelect: (id: number | undefined) => void;
}

export function Graph(props: GraphProps) {
  const { dataSets, all } = useMemo(() => withDataSets(props.nodes), [props.nodes]);
  const { layout, failed } = useLayout(all);
  if (failed) return <Notice tone="bad" title="Cannot draw the graph. Reload the page." />;
  const isSmall = layout !== undefined && layout.centres.size <= maxSmallGraph;
  const style = isSmall ? { "--content-height": `${layout.height * readableScale}px` } : {};
  return (
    <div class={isSmall ? "graph small-graph" : "graph"} style={style}>
      {layout ? <Drawing {...props} {...{ dataSets, layout, isSmall }} /> : <Loading />}
    </div>
  );
}

function Drawing({
  nodes,
  dataSets,
  highlighted,
  selected,
  onSelect,
  layout,
  isSmall,
}: GraphProps & { dataSets: readonly DataSet[]; layout: Layout; isSmall: boolean }) {
  const jobs = useMemo(
    () =>
      nodes.flatMap((node) => {
        const at = layout.centres.get(node.id);
        const look = `${states[node.state].look} ${highlighted.has(node.id) ? "" : "dimmed"}`;
        return at === undefined ? [] : [{ node, at, look }];
      }),
    [nodes, highlighted, layout],
  );
  const inputs = useMemo(
    () =>
      dataSets.flatMap((dataSet) => {
        const at = layout.centres.get(dataSet.id);
        const look = dataSet.readers.some((id) => highlighted.has(id))
          ? "neutral"
          : "neutral dimmed";
        return at === undefined ? [] : [{ dataSet, at, look }];
      }),
    [dataSets, highlighted, layout],
  );
  const view = useViewport(layout, isSmall ? readableScale : 0, ({ x, y }) => {
    const isHit = ({ at }: { at: Point }) =>
      Math.abs(at.x - x) <= half.x && Math.abs(at.y - y) <= half.y;
    const input = inputs.find(isHit)?.dataSet;
    if (input?.path !== undefined) navigate("/files", { path: input.path });
    else onSelect(input?.readers[0] ?? jobs.find(isHit)?.node.id);
  });
  const current = jobs.find(({ node }) => node.id === selected);
  useLayoutEffect(() => {
    if (current === undefined || !view.isMeasured) return;
    if (view.scale < readableScale) view.moveTo(current.at, 0.9);
    else if (!view.shows(current.at, { x: -half.x, y: -half.y }))
      view.moveTo(current.at, view.scale);
  }, [current?.at.x, current?.at.y, view.width]);

  const edges = useMemo(() => {
    const own = layout.edges.filter(({ from, to }) => from === selected || to === selected);
    return [layout.edges, own].map((group, i) => (
      <path class={i === 0 ? "edges" : "edges own"} d={group.map(({ line }) => line).join("")} />
    ));
  }, [layout, selected]);
  const overview = useMemo(() => {
    const paths = new Map<string, string>();
    for (const { look, at } of [...jobs, ...inputs])
      paths.set(look, (paths.get(look) ?? "") + box(at));
    return [...paths].map(([look, d]) => <path key={look} class={`job-boxes ${look}`} d={d} />);
  }, [jobs, inputs]);
  const inputsInView = inputs.filter(({ at }) => view.shows(at, half));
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
          {inView.length + inputsInView.length > maxLabelledJobs
            ? overview
            : [
                ...inputsInView.map((input) => <DataSetBox key={input.dataSet.id} {...input} />),
                ...inView.map((job) => <JobBox key={job.node.id} {...job} />),
              ]}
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
        {current &&
          printable(
            `${current.node.name ?? `Job ${selected}`}, ${current.node.path}, ${current.node.state}`,
          )}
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

/** Returns the closest job in a direction, preferring one that lies straight ahead. */
function nearest({ centres }: Layout, from: Point, direction: Point): number | undefined {
  let best: { id?: number; cost: number } = { cost: Infinity };
  for (const [id, { x, y }] of centres) {
    const ahead = (x - from.x) * direction.x + (y - from.y) * direction.y;
    const sideways = Math.abs((x - from.x) * direction.y + (y - from.y) * direction.x);
    const cost = ahead + 2 * sideways;
    if (id > 0 && ahead > 0 && cost < best.cost) best = { id, cost };
  }
  return best.id;
}
