/** Every screen, in the order of the navigation. */
import * as icons from "lucide-preact";
import type { ComponentType } from "preact";
import { Masters } from "../screens/cluster/masters.tsx";
import { Overview } from "../screens/cluster/overview.tsx";
import { Upgrade } from "../screens/cluster/upgrade.tsx";
import { Workers } from "../screens/cluster/workers.tsx";
import { DataJobs } from "../screens/data-jobs.tsx";
import { Audit } from "../screens/diagnostics/audit.tsx";
import { Configuration } from "../screens/diagnostics/configuration.tsx";
import { Logs } from "../screens/diagnostics/logs.tsx";
import { Files } from "../screens/files/files.tsx";
import { Lineage } from "../screens/lineage/lineage.tsx";
import { Mounts } from "../screens/storage/mounts.tsx";
import { Writeback } from "../screens/storage/writeback.tsx";

export interface Screen {
  readonly path: string;
  readonly title: string;
  readonly icon: icons.LucideIcon;
  readonly view: ComponentType;
  /** Hides a screen whose requests the API would refuse. */
  readonly adminOnly?: boolean;
}

const cluster: Screen[] = [
  { path: "/", title: "Overview", icon: icons.Gauge, view: Overview },
  { path: "/masters", title: "Masters", icon: icons.Network, view: Masters },
  { path: "/workers", title: "Workers", icon: icons.Server, view: Workers },
  { path: "/data-jobs", title: "Data jobs", icon: icons.ListChecks, view: DataJobs },
  { path: "/upgrade", title: "Upgrade", icon: icons.CircleArrowUp, view: Upgrade },
];

/** Screens about the stored data. */
const data: Screen[] = [
  { path: "/files", title: "Files", icon: icons.Folder, view: Files },
  { path: "/mounts", title: "Mounts", icon: icons.Database, view: Mounts },
  {
    path: "/writeback",
    title: "Write-back",
    icon: icons.CloudUpload,
    view: Writeback,
    adminOnly: true,
  },
  { path: "/lineage", title: "Lineage", icon: icons.Workflow, view: Lineage },
];

/** Screens that inspect processes. */
const diagnostics: Screen[] = [
  { path: "/configuration", title: "Configuration", icon: icons.Settings2, view: Configuration },
  { path: "/logs", title: "Logs", icon: icons.ScrollText, view: Logs },
  { path: "/audit", title: "Audit", icon: icons.ShieldCheck, view: Audit },
].map((screen) => ({ ...screen, adminOnly: true }));

export const sections = { Cluster: cluster, Data: data, Diagnostics: diagnostics };
export const screens = Object.values(sections).flat();
