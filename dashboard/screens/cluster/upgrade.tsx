/** The cluster version, the release of each server and client, and the step that finalizes. */
import { CircleArrowUp, Laptop } from "lucide-preact";
import type { Upgrade as Status } from "../../../src/api/schemas/cluster.ts";
import { Action } from "../../components/actions.tsx";
import { Card, Page, Stat } from "../../components/layout.tsx";
import { Badge, Empty, Loaded, Notice } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { api } from "../../lib/api.ts";
import { dash, formatCount, plural } from "../../lib/format.ts";
import { useHealth } from "../../lib/health.ts";
import { href } from "../../lib/router.ts";
import { useUser } from "../../lib/session.ts";

type Server = Status["servers"][number];
type Clients = Status["clients"][number];

const formatsColumn: Column<Server | Clients> = {
  title: "Formats",
  cell: ({ build }) =>
    build === undefined
      ? dash
      : [...new Set([build.oldestFormat, build.newestFormat])].join(" to "),
};

const clientColumns: Column<Clients>[] = [
  { title: "Release", cell: ({ build }) => <strong>{build.release}</strong> },
  formatsColumn,
  { title: "Sessions", kind: "number", cell: ({ sessions }) => formatCount(sessions) },
];

export function Upgrade() {
  const { cluster } = useHealth();
  const upgrade = cluster.data?.upgrade;
  const isAdmin = useUser().role === "admin";
  return (
    <Page
      title="Upgrade"
      description="A new release's format stays off until the upgrade is finalized."
      actions={isAdmin && upgrade?.state === "ready" && <Finalize {...upgrade} />}
    >
      <Loaded resource={cluster}>
        {() =>
          upgrade === undefined ? (
            <Notice tone="warn" title="The versions are unknown, because no leader responds" />
          ) : (
            <>
              <NextStep {...upgrade} />
              <Totals {...upgrade} />
              <Processes {...upgrade} />
            </>
          )
        }
      </Loaded>
    </Page>
  );
}

/** The releases and the cluster version in one line, as a link to this screen. */
export function VersionLink(status: Status) {
  return (
    <a href={href("/upgrade")}>
      Weir {releasesOf(status).join(" and ")}, cluster version {status.clusterVersion}
    </a>
  );
}

function NextStep({ state, targetVersion, blockers }: Status) {
  if (state === "current") return <Notice tone="good" title="No upgrade is in progress" />;
  if (state === "ready") {
    return (
      <Notice tone="info" title={`All servers support version ${targetVersion}`}>
        An admin can now finalize the upgrade. Until then, you can go back to the previous release.
      </Notice>
    );
  }
  if (blockers.length === 0) {
    return (
      <Notice tone="info" title="The servers run several releases">
        Restart the remaining servers. These releases share a format, so there is nothing to
        finalize.
      </Notice>
    );
  }
  return (
    <Notice tone="warn" title={`Version ${targetVersion} cannot be finalized yet`}>
      {blockers.map((blocker) => (
        <p>{blocker}</p>
      ))}
    </Notice>
  );
}

function Totals(status: Status) {
  const { clusterVersion, targetVersion, servers } = status;
  const releases = releasesOf(status);
  const upToDate = servers.filter(({ build }) => build?.release === releases.at(-1));
  return (
    <div class="stats">
      <Stat
        label="Release"
        value={releases.join(" and ")}
        note={`${upToDate.length} of ${plural(servers.length, "server")} on ${releases.at(-1)}`}
      />
      <Stat
        label="Cluster version"
        value={String(clusterVersion)}
        note={
          targetVersion > clusterVersion ? `Upgrading to ${targetVersion}` : "The format in use"
        }
      />
    </div>
  );
}

function Processes(status: Status) {
  const newest = releasesOf(status).at(-1);
  const serverColumns: Column<Server>[] = [
    { title: "Server", cell: ({ name }) => <strong>{name}</strong> },
    {
      title: "Release",
      cell: ({ build }) => (
        <Badge tone={build?.release === newest ? "good" : "warn"}>
          {build?.release ?? "unknown"}
        </Badge>
      ),
    },
    formatsColumn,
  ];
  return (
    <>
      <Card title="Servers" description="The masters and the live workers">
        <Table label="Servers" columns={serverColumns} rows={status.servers} />
      </Card>
      <Card title="Clients" description="Mounts, gateways and programs may be one format behind">
        <Table
          label="Clients"
          columns={clientColumns}
          rows={status.clients}
          empty={<Empty icon={Laptop} title="No client has a session" />}
        />
      </Card>
    </>
  );
}

function Finalize({ targetVersion: version }: Status) {
  return (
    <Action
      label="Finalize"
      icon={CircleArrowUp}
      variant="danger"
      confirm={{
        title: `Finalize the upgrade to version ${version}?`,
        body: "This cannot be undone. The new features are turned on, and masters and workers of the previous release can no longer run. Its mounts keep working.",
      }}
      run={() => api("/cluster/upgrade/finalize", { method: "POST", body: { version } })}
      done={`The cluster is now at version ${version}`}
    />
  );
}

/** Returns the servers' releases, oldest first. */
function releasesOf({ servers }: Status): string[] {
  const releases = new Set(servers.flatMap(({ build }) => build?.release ?? []));
  return [...releases].sort((a, b) => a.localeCompare(b, "en", { numeric: true }));
}
