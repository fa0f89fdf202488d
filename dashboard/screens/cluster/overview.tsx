/** The first screen: problems, then capacity and traffic. */
import type { Cluster } from "../../../src/api/schemas/cluster.ts";
import type { ClusterStats, StatsSample } from "../../../src/api/schemas/stats.ts";
import { Chart, type Unit } from "../../components/chart.tsx";
import { Page, Stat } from "../../components/layout.tsx";
import { Loaded } from "../../components/status.tsx";
import { api } from "../../lib/api.ts";
import {
  dash,
  formatBytes,
  formatDuration,
  formatCount,
  formatPercent,
  formatRate,
  plural,
} from "../../lib/format.ts";
import { useHealth } from "../../lib/health.ts";
import { usePoll } from "../../lib/poll.ts";
import { useUser } from "../../lib/session.ts";
import { CacheShares } from "./cache-shares.tsx";
import { Problems } from "./problems.tsx";
import { TierUsage } from "./tier-usage.tsx";
import { VersionLink } from "./upgrade.tsx";
import "./overview.css";

const historyMs = 5 * 60_000;
const byteSteps = Array.from({ length: 45 }, (_, power) => 1024 * 2 ** power);
const bytes: Unit = { format: formatBytes, steps: byteSteps };
const byteRate: Unit = { format: formatRate, steps: byteSteps };
const operationRate: Unit = {
  format: (rate) => (rate === undefined ? dash : `${formatCount(rate)}/s`),
  steps: [1, 10, 100, 1e3, 1e4, 1e5, 1e6].flatMap((step) => [step, 2 * step, 5 * step]),
};

async function loadStats(signal: AbortSignal, previous?: ClusterStats): Promise<ClusterStats> {
  const known = previous?.samples ?? [];
  const stats = await api<ClusterStats>("/stats", {
    query: { afterMs: known.at(-1)?.timeMs },
    signal,
  });
  const all = [...known, ...stats.samples];
  return { ...stats, samples: all.filter(({ timeMs }) => timeMs > all.at(-1)!.timeMs - historyMs) };
}

export function Overview() {
  const { clusterName } = useUser();
  const { cluster, problems } = useHealth();
  const upgrade = cluster.data?.upgrade;
  const stats = usePoll("stats", loadStats, 1000);
  // The list of problems already explains these failures.
  const isExplained = problems.error !== undefined || cluster.data?.hasQuorum === false;
  return (
    <Page
      title="Overview"
      description={`Health and traffic of the cluster “${clusterName}”`}
      actions={upgrade && <VersionLink {...upgrade} />}
    >
      <Problems />
      {cluster.data && <Totals cluster={cluster.data} stats={stats.data} />}
      {isExplained ? (
        stats.data && <Traffic samples={stats.data.samples} />
      ) : (
        <Loaded resource={stats}>{({ samples }) => <Traffic samples={samples} />}</Loaded>
      )}
      <CacheShares />
    </Page>
  );
}

function Totals({ cluster, stats }: { cluster: Cluster; stats: ClusterStats | undefined }) {
  const { masters, leader, capacity, pendingWriteback, hasQuorum } = cluster;
  const mastersUp = masters.filter(({ error }) => error === undefined);
  const silentCount = masters.filter(({ role }) => role === "unresponsive").length;
  const leaderNote = leader === undefined ? "No leader responds" : `Leader: ${leader}`;
  const workers = cluster.workers.filter(({ state }) => state !== "gone");
  const workersUp = workers.filter(({ state }) => state !== "lost" && state !== "suspect");
  const { oldestUnpersistedMs: ageMs } = cluster;
  const oldest = ageMs === undefined ? "" : `, the oldest for ${formatDuration(ageMs)}`;
  const count = (state: string) =>
    `${workers.filter((each) => each.state === state).length} ${state}`;
  return (
    <div class="overview-totals">
      <section class="card stat capacity" aria-label="Capacity by tier">
        {capacity.map((tier) => (
          <TierUsage {...tier} />
        ))}
        {capacity.length === 0 && <p class="muted">No worker reports any capacity.</p>}
      </section>
      <Stat
        label="Cache hit rate"
        value={formatPercent(stats?.cacheHitRate)}
        note={stats?.cacheHitRate === null ? "No recent reads" : "Last 5 minutes"}
      />
      <Stat
        label="Unpersisted"
        value={formatBytes(cluster.unpersistedBytes)}
        note={
          pendingWriteback !== undefined && `${plural(pendingWriteback, "change")} queued${oldest}`
        }
      />
      <Stat
        label="Masters up"
        value={`${mastersUp.length} of ${masters.length}`}
        note={silentCount === 0 ? leaderNote : `${leaderNote}; ${silentCount} unresponsive`}
      />
      <Stat
        label="Workers up"
        value={hasQuorum ? `${workersUp.length} of ${workers.length}` : dash}
        note={hasQuorum ? `${count("suspect")}, ${count("lost")}, ${count("draining")}` : "Unknown"}
      />
    </div>
  );
}

function Traffic({ samples }: { samples: readonly StatsSample[] }) {
  return (
    <div class="overview-charts">
      <Chart
        title="Client throughput"
        unit={byteRate}
        samples={samples}
        series={{ Read: (s) => s.readBytesPerSecond, Write: (s) => s.writeBytesPerSecond }}
      />
      <Chart
        title="UFS throughput"
        unit={byteRate}
        samples={samples}
        series={{ Read: (s) => s.ufsReadBytesPerSecond, Write: (s) => s.ufsWriteBytesPerSecond }}
      />
      <Chart
        title="Metadata"
        unit={operationRate}
        samples={samples}
        series={{ Operations: (s) => s.metadataOpsPerSecond }}
      />
      <Chart
        title="Unpersisted data"
        unit={bytes}
        samples={samples}
        series={{ "Not yet in a UFS": (s) => s.unpersistedBytes }}
      />
    </div>
  );
}
