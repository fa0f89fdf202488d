/** Every screen, in the order of the navigation. */
import * as icons from "lucide-preact";
import type { ComponentType } from "preact";

export interface Screen {
  readonly path: string;
  readonly title: string;
  readonly icon: icons.LucideIcon;
  readonly view: ComponentType;
  /** Hides a screen whose requests the API would refuse. */
  readonly adminOnly?: boolean;
}

const cluster: Screen[] = [];

/** Screens about the stored data. */
const data: Screen[] = [];

/** Screens that inspect processes. */
const diagnostics: Screen[] = [];

export const sections = { Cluster: cluster, Data: data, Diagnostics: diagnostics };
export const screens = Object.values(sections).flat();
