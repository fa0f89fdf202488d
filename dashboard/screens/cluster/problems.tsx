/** The cluster's problems, each with its fix and a link to the screen that shows more. */
import { useContext } from "preact/hooks";
import type { ClusterProblem } from "../../../src/api/schemas/cluster.ts";
import { Loaded, Notice } from "../../components/status.tsx";
import { useHealth } from "../../lib/health.ts";
import { href, OpenScreens } from "../../lib/router.ts";
import { isSlowdown } from "../../lib/warnings.ts";
import { Name } from "../../components/names.tsx";

/** Problems that make data unavailable now. The others are warnings. */
const outages = new Set([
  "noQuorum",
  "noWorkers",
  "lostFiles",
  "unreachableUfs",
  "ufsAccessDenied",
]);

const details = [
  {
    path: "/masters",
    label: "View masters",
    kinds: ["noQuorum", "deadMaster", "unresponsiveMaster", "starvedMaster", "frequentElections"],
  },
  {
    path: "/workers",
    label: "View workers",
    kinds: ["noWorkers", "lostWorker", "suspectWorker", "starvedWorker", "failingDisk", "natsDown"],
  },
  {
    path: "/mounts",
    label: "View mounts",
    kinds: [
      "unreachableUfs",
      "ufsAccessDenied",
      "failingQueue",
      "failingDataSet",
      "failingSpill",
      "wrongUfsClock",
      "slowRevalidation",
    ],
  },
  { path: "/writeback", label: "View the queue", kinds: ["stuckWriteback", "ufsRefusesWrites"] },
  { path: "/writeback", label: "View conflicts", kinds: ["conflicts"] },
  { path: "/lineage", label: "View lineage", kinds: ["lostFiles"] },
  { path: "/upgrade", label: "View the upgrade", kinds: ["unfinalizedUpgrade"] },
];

export function Problems() {
  const resource = useHealth().problems;
  return (
    <section class="stack tight" aria-label="Problems">
      <Loaded resource={resource}>
        {({ problems, warnings }) => (
          <>
            {[...problems, ...warnings]
              .toSorted((a, b) => Number(outages.has(b.kind)) - Number(outages.has(a.kind)))
              .map((problem) => (
                <Problem {...problem} />
              ))}
            {problems.length === 0 && !resource.error && (
              <Notice
                tone={warnings.length === 0 ? "good" : "info"}
                title={`No problems found${warnings.some(isSlowdown) ? ", but the cluster may be slow" : ""}`}
              />
            )}
          </>
        )}
      </Loaded>
    </section>
  );
}

function Problem({ kind, message, hint, examples }: ClusterProblem) {
  const open = useContext(OpenScreens);
  const link = details.find(({ path, kinds }) => kinds.includes(kind) && open.includes(path));
  return (
    <Notice tone={outages.has(kind) ? "bad" : "warn"} title={message}>
      {examples.map(({ path, detail }) => (
        <p>
          <code>
            <Name text={path} />
          </code>{" "}
          <span class="muted small">{detail}</span>
        </p>
      ))}
      <p>Fix: {hint}</p>
      {link && <a href={href(link.path)}>{link.label}</a>}
    </Notice>
  );
}
