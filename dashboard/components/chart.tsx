/** A time series chart. Its legend shows the latest values, or those under the pointer. */
import "uplot/dist/uPlot.min.css";
import "./chart.css";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { formatClock } from "../lib/format.ts";
import { useStore } from "../lib/store.ts";
import { theme } from "../lib/theme.ts";

const heightPx = 180;
const seriesColors = ["--accent", "--violet"];

export interface Unit {
  readonly format: (value: number | undefined) => string;
  /** The allowed distances between grid lines, ascending. */
  readonly steps: number[];
}

interface ChartProps<Sample> {
  readonly title: string;
  readonly unit: Unit;
  /** Oldest first. */
  readonly samples: readonly Sample[];
  /** One or two series, by label. */
  readonly series: Record<string, (sample: Sample) => number>;
}

export function Chart<Sample extends { timeMs: number }>(props: ChartProps<Sample>) {
  const { title, unit, samples } = props;
  const series = Object.entries(props.series);
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const [pointed, setPointed] = useState<number | undefined>(undefined);
  const themeName = useStore(theme);

  useLayoutEffect(() => {
    const element = container.current!;
    const options = plotOptions(element, unit, series.length);
    options.hooks = { setCursor: [({ cursor }) => setPointed(cursor.idx ?? undefined)] };
    const chart = new uPlot(options, undefined, element);
    plot.current = chart;
    const resizes = new ResizeObserver(() =>
      chart.setSize({ width: element.clientWidth, height: heightPx }),
    );
    resizes.observe(element);
    return () => {
      resizes.disconnect();
      chart.destroy();
    };
  }, [themeName]);

  useLayoutEffect(() => {
    const times = samples.map(({ timeMs }) => timeMs);
    plot.current!.setData([times, ...series.map(([, read]) => samples.map(read))]);
  }, [samples, themeName]);

  const shown = samples.at(pointed ?? -1);
  return (
    <section class="card chart">
      <div class="legend row">
        <h2>{title}</h2>
        <span class="muted small">
          {shown && pointed !== undefined && formatClock(shown.timeMs)}
        </span>
      </div>
      <div class="legend row small">
        {series.map(([label, read], index) => (
          <span>
            <i style={{ color: `var(${seriesColors[index]})` }} />
            <span class="muted">{label}</span> {unit.format(shown && read(shown))}
          </span>
        ))}
      </div>
      <div ref={container} role="img" aria-label={`${title} over the last minutes`} />
    </section>
  );
}

function plotOptions(element: HTMLElement, unit: Unit, seriesCount: number): uPlot.Options {
  // A canvas cannot use CSS variables, so let the browser resolve them for the current theme.
  const color = (variable: string) => {
    element.style.color = `var(${variable})`;
    return getComputedStyle(element).color;
  };
  const axis = { stroke: color("--muted"), font: "11px Inter, sans-serif", ticks: { show: false } };
  const lines = seriesColors.slice(0, seriesCount).map(color);
  return {
    width: element.clientWidth,
    height: heightPx,
    ms: 1,
    padding: [14, 28, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { range: (_plot, first, last) => [Math.min(first, last - 10_000), last] },
      y: { range: (_plot, _min, max) => [0, Math.max(max * 1.1, unit.steps[0]! * 2)] },
    },
    axes: [
      {
        ...axis,
        size: 26,
        space: 66,
        grid: { show: false },
        values: (_plot, ticks) => ticks.map(formatClock),
      },
      {
        ...axis,
        size: 74,
        space: 24,
        incrs: unit.steps,
        grid: { stroke: color("--border"), width: 1 },
        values: (_plot, ticks) => ticks.map(unit.format),
      },
    ],
    series: [
      {},
      ...lines.map((stroke) => ({
        stroke,
        fill: stroke.replace(")", ", 0.1)"),
        width: 1.75,
        paths: uPlot.paths.spline!(),
        points: { show: false },
      })),
    ],
  };
}
