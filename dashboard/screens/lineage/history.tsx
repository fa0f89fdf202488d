/** The runs of one job with their metrics and upstream parameters, and the difference between two. */
import "./history.css";
import { useState } from "preact/hooks";
import type {
  CheckoutResult,
  LineageRun,
  LineageRuns,
  RunDiff,
} from "../../../src/api/schemas/history.ts";
import { ioPartsText, totalIoText } from "../../../src/lib/job-io-text.ts";
import { Action, Dialog } from "../../components/actions.tsx";
import { Group } from "../../components/inspector.tsx";
import { Card } from "../../components/layout.tsx";
import { Name } from "../../components/names.tsx";
import { Badge, Loaded, Notice } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { api } from "../../lib/api.ts";
import { dash, formatCount, formatDuration, formatTime, plural } from "../../lib/format.ts";
import { printable } from "../../lib/names.ts";
import { useApi } from "../../lib/poll.ts";
import { useUser } from "../../lib/session.ts";
import { Store, useStore } from "../../lib/store.ts";
import { Attempts } from "./job-log.tsx";
import { usePages } from "./lists.tsx";

type Value = LineageRun["metrics"][string] | undefined;

interface Order {
  readonly part: "params" | "metrics" | "id";
  readonly key: string;
  readonly ascending: boolean;
}

interface Outcome {
  readonly id: number;
  readonly restored: readonly string[];
  readonly warnings: readonly string[];
}

const newestFirst: Order = { part: "id", key: "", ascending: false };
// A checkout gives the job a new id, which replaces the component and its state.
const lastOrder = new Store<(Order & { readonly name: string }) | undefined>(undefined);
const lastOutcome = new Store<Outcome | undefined>(undefined);
const maxColumns = 12;
const maxTrends = 4;
const maxChanges = 50;
const outputStates = {
  current: { tone: "good", children: "Current" },
  kept: { tone: "info", children: "Kept" },
  partial: { tone: "warn", children: "Partly kept" },
  gone: { tone: "neutral", children: "Not kept" },
} as const;

export function History({ job, name }: { job: number; name: string }) {
  const history = useApi<LineageRuns>("/lineage/runs", { query: { job }, intervalMs: 5000 });
  const runs = history.data?.runs ?? [];
  const chosen = useStore(lastOrder);
  const order = chosen?.name === name ? chosen : newestFirst;
  const { rows, pager } = usePages(sorted(runs, order), 10);
  const [compared, setCompared] = useState<{ from: number; to: number }>();
  const [logged, setLogged] = useState<number>();
  const outcome = useStore(lastOutcome);
  const canChange = useUser().role !== "read-only";
  if (runs.length === 0 && !history.error) return null;

  const namesIn = (part: "params" | "metrics") => [
    ...new Set(runs.flatMap((run) => Object.keys(run[part]))),
  ];
  const differs = (key: string) => runs.some(({ params }) => params[key] !== runs[0]!.params[key]);
  // The parameters that tell the runs apart come first.
  const params = namesIn("params").sort((a, b) => Number(differs(b)) - Number(differs(a)));
  const metrics = namesIn("metrics");
  const hidden = [params, metrics].flatMap((names) => names.slice(maxColumns)).length;
  const sortBy = (part: Order["part"], key = ""): Column<LineageRun>["sort"] => {
    const isSorted = order.part === part && order.key === key;
    return {
      direction: isSorted ? (order.ascending ? "ascending" : "descending") : undefined,
      toggle: () =>
        (lastOrder.value = { name, part, key, ascending: isSorted && !order.ascending }),
    };
  };
  const column = (part: "params" | "metrics") => (key: string) =>
    ({
      title: printable(key),
      kind: "number",
      sort: sortBy(part, key),
      cell: (run) => <span class={part}>{formatMetric(valueOf(run[part], key))}</span>,
    }) satisfies Column<LineageRun>;
  const actions = (run: LineageRun) => {
    const lastUse = ({ id, copies }: LineageRun) => copies.at(-1) ?? id;
    const [current, previous] = runs.toSorted((a, b) => lastUse(b) - lastUse(a));
    const [from, to] = run === current ? [previous?.id, run.id] : [run.id, current!.id];
    const isInPlace = [run, ...run.upstream].every(({ outputs }) => outputs === "current");
    return (
      <>
        {canChange && !isInPlace && <Checkout run={run} />}
        <button onClick={() => setLogged(run.id)}>Log</button>
        {from !== undefined && <button onClick={() => setCompared({ from, to })}>Compare</button>}
      </>
    );
  };

  return (
    <Card
      flush={history.data !== undefined}
      title={
        <>
          History of <Name text={name} />
        </>
      }
      description={
        `${plural(runs.length, "run")}, with the parameters of their upstream runs` +
        (hidden > 0 ? `. Compare runs to see ${plural(hidden, "more value")}.` : "")
      }
      actions={pager}
    >
      <Loaded resource={history}>
        {() => (
          <div class="history">
            {outcome &&
              runs.some(({ id, outputs }) => id === outcome.id && outputs === "current") && (
                <div class="outcome">
                  <Notice
                    tone={outcome.warnings.length > 0 ? "warn" : "info"}
                    title={printable(
                      `Checked out ${outcome.restored.join(", ") || `run ${outcome.id}`}`,
                    )}
                  >
                    {printable(outcome.warnings.join("; "))}
                  </Notice>
                </div>
              )}
            <Trends runs={runs} names={metrics} />
            <Table
              label="Runs"
              rows={rows}
              rowKey={({ id }) => id}
              columns={[
                { title: "Run", sort: sortBy("id"), cell: (run) => <RunLabel run={run} /> },
                { title: "Outputs", cell: ({ outputs }) => <Badge {...outputStates[outputs]} /> },
                ...params.slice(0, maxColumns).map(column("params")),
                ...metrics.slice(0, maxColumns).map(column("metrics")),
                { title: "Actions", kind: "actions", cell: actions },
              ]}
            />
          </div>
        )}
      </Loaded>
      {logged && (
        <Dialog wide title={`Log of run ${logged}`} onClose={() => setLogged(undefined)}>
          <Attempts
            job={logged}
            name={name}
            empty={<p class="muted">Its log is no longer kept.</p>}
          />
        </Dialog>
      )}
      {compared && <Comparison {...compared} onClose={() => setCompared(undefined)} />}
    </Card>
  );
}

/** Users choose the keys, so `constructor` may be one. */
function valueOf(values: LineageRun["metrics"], key: string): Value {
  return Object.hasOwn(values, key) ? values[key] : undefined;
}

/** In both directions, numbers come first, then texts, and then the runs without the value. */
function sorted(runs: readonly LineageRun[], { part, key, ascending }: Order): LineageRun[] {
  const rows = runs.map((run) => {
    const value = part === "id" ? run.id : valueOf(run[part], key);
    const text = String(value ?? "");
    const isNumber = text.trim() !== "" && Number.isFinite(Number(text));
    return { run, text, rank: isNumber ? 0 : value === undefined ? 2 : 1 };
  });
  // In a text such as "--lr 0.05", the first number decides if the rest is equal.
  const number = /\d+(\.\d+)?(e[-+]?\d+)?/;
  const compare = (a: string, b: string) =>
    Number(a) - Number(b) ||
    a.replace(number, "").localeCompare(b.replace(number, "")) ||
    Number(number.exec(a)?.[0] ?? 0) - Number(number.exec(b)?.[0] ?? 0);
  rows.sort((a, b) => a.rank - b.rank || (ascending ? 1 : -1) * compare(a.text, b.text));
  return rows.map(({ run }) => run);
}

function formatMetric(value: Value): string {
  if (typeof value !== "number")
    return printable(String(value ?? dash)).replace(/(?<=^.{39}).{2,}/u, "…");
  return String(Number.isInteger(value) ? value : Number(value.toPrecision(5)));
}

function RunLabel({ run }: { run: LineageRun }) {
  const { id, tags, finishedAtMs, durationMs, io, keptFor } = run;
  return (
    <>
      <div class="row">
        <strong>#{id}</strong>
        {tags.map((tag) => (
          <span class="tag">{printable(tag)}</span>
        ))}
        {keptFor.map((tag) => (
          <span class="tag muted">for {printable(tag)}</span>
        ))}
        <span class="muted small">{formatDuration(durationMs)}</span>
        {io !== undefined && (
          <span class="muted small" title={ioPartsText(io)}>
            I/O {totalIoText(io)}
          </span>
        )}
      </div>
      <div class="muted small">{formatTime(finishedAtMs)}</div>
    </>
  );
}

/** Plots the first numeric metrics from the oldest run to the newest. */
function Trends({ runs, names }: { runs: readonly LineageRun[]; names: readonly string[] }) {
  const series = names
    .map((name) => ({
      name,
      values: runs
        .map(({ metrics }) => metrics[name])
        .filter((each) => typeof each === "number")
        .reverse(),
    }))
    .filter(({ values }) => values.length > 1)
    .slice(0, maxTrends);
  if (series.length === 0) return null;
  return (
    <div class="trends">
      {series.map(({ name, values }) => {
        const [low, high] = [Math.min(...values), Math.max(...values)];
        const points = values.map(
          (value, i) =>
            `${i / (values.length - 1)} ${high === low ? 0.5 : (high - value) / (high - low)}`,
        );
        return (
          <div key={name}>
            <div class="muted small">{printable(name)}</div>
            <strong>{formatMetric(values.at(-1))}</strong>{" "}
            <span class="muted small">{changeOf(values.at(-2), values.at(-1))}</span>
            <svg viewBox="0 0 1 1" preserveAspectRatio="none" aria-hidden="true">
              <path d={`M${points.join("L")}`} />
              <path class="points" d={`M${points.join("h0M")}h0`} />
            </svg>
          </div>
        );
      })}
    </div>
  );
}

/** The change has no colour, because only the user knows whether more is better. */
function changeOf(from: Value, to: Value): string {
  if (typeof from !== "number" || typeof to !== "number" || from === to) return "";
  return (to > from ? "+" : "−") + formatMetric(Math.abs(to - from));
}

function Checkout({ run: { id, upstream } }: { run: LineageRun }) {
  const run = async ({ force, only }: Record<string, string>) => {
    const body = { force: force !== undefined, only: only !== undefined };
    const restored = new Set<string>();
    for (;;) {
      const path = `/lineage/runs/${id}/checkout`;
      const { finished, steps, warnings } = await api<CheckoutResult>(path, {
        method: "POST",
        body,
      });
      for (const step of steps)
        if (step.result !== "unchanged") restored.add(`run ${step.id} of ${step.job}`);
      if (!finished) continue;
      lastOutcome.value = { id, restored: [...restored], warnings };
      return;
    }
  };
  const replaced = upstream.filter(({ outputs }) => outputs !== "current");
  const body = (
    <div class="stack">
      <p>Its outputs replace the current ones, and the jobs that read them become stale.</p>
      {replaced.length > 0 && (
        <>
          <p>
            These upstream runs are checked out first:{" "}
            {printable(replaced.map((each) => `#${each.id} of ${each.job}`).join(", "))}.
          </p>
          <label>
            <input type="checkbox" name="only" /> Leave the upstream jobs as they are
          </label>
        </>
      )}
      <label>
        <input type="checkbox" name="force" /> Also overwrite files that the job did not produce
      </label>
    </div>
  );
  const confirm = { title: `Check out run ${id}?`, body };
  return <Action label="Check out" confirm={confirm} run={run} done={`Checked out run ${id}`} />;
}

function Comparison({ from, to, onClose }: { from: number; to: number; onClose: () => void }) {
  const diff = useApi<RunDiff>(`/lineage/runs/${from}/diff`, { query: { to }, intervalMs: 0 });
  const values = (title: string, rows: RunDiff["metrics"]) =>
    rows.length > 0 && (
      <Table
        label={`${title}s`}
        rows={rows}
        columns={[
          { title, kind: "text", cell: ({ name }) => <Name text={name} /> },
          { title: `#${from}`, kind: "text", cell: (row) => printable(String(row.from ?? dash)) },
          { title: `#${to}`, kind: "text", cell: (row) => printable(String(row.to ?? dash)) },
          { title: "Change", kind: "number", cell: (row) => changeOf(row.from, row.to) },
        ]}
      />
    );
  return (
    <Dialog wide title={`Changes from run ${from} to run ${to}`} onClose={onClose}>
      <Loaded resource={diff}>
        {({ upstream, metrics, parameters, packages, code, inputs, outputs }) => (
          <div class="stack comparison">
            {[upstream, metrics, parameters, packages, code, inputs, outputs].flat().length ===
              0 && <p class="muted">The runs do not differ.</p>}
            {values("Metric", metrics)}
            {values("Parameter", parameters)}
            {values("Package", packages)}
            {values(
              "Upstream job",
              upstream.map(({ name, from, to }) => ({
                name,
                from: from && `#${from}`,
                to: to && `#${to}`,
              })),
            )}
            <Changes title="Code" files={code} />
            <Changes title="Inputs" files={inputs} />
            <Changes title="Outputs" files={outputs} />
          </div>
        )}
      </Loaded>
    </Dialog>
  );
}

function Changes({ title, files }: { title: string; files: RunDiff["code"] }) {
  if (files.length === 0) return null;
  const tones: Record<string, string> = { "+": "good", "-": "bad", "@": "info" };
  return (
    <Group title={title}>
      {files.slice(0, maxChanges).map(({ path, change, patch }) => (
        <>
          <div>
            <Name text={path} /> <span class="muted small">{change}</span>
          </div>
          {patch !== undefined && (
            <pre class="patch">
              {patch
                .slice(Math.max(0, patch.search(/^@@/m)))
                .trimEnd()
                .split("\n")
                .map((line) => (
                  <span class={tones[line.charAt(0)]}>{line}</span>
                ))}
            </pre>
          )}
        </>
      ))}
      {files.length > maxChanges && (
        <p class="muted small">and {formatCount(files.length - maxChanges)} more</p>
      )}
    </Group>
  );
}
