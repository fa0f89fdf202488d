/** Derives a program's inputs and outputs on a mount from its file events. */
import { dirname } from "node:path";
import { pathBelow } from "../sandbox/mount-tree.ts";
import type { FileEvent } from "./strace-log.ts";

/** The files and directories that a traced program used, as sorted Weir namespace paths. */
export interface TouchedFiles {
  /** Paths read before being written. May include directories that were opened like files. */
  readonly inputs: readonly string[];
  /** Written files that still exist, under their final names. */
  readonly outputs: readonly string[];
  /** Existing directories that the program used. */
  readonly directories: readonly string[];
  /** The subset of `directories` that it listed. */
  readonly listed: readonly string[];
  /** Created directories that still exist. */
  readonly made: readonly string[];
  /** Inputs that were later written, moved or removed, and so are unavailable to a re-run. */
  readonly changed: readonly string[];
}

export function touchedFiles(events: Iterable<FileEvent>, mountPoint: string): TouchedFiles {
  const made = new Map<string, "file" | "directory">();
  const inputs = new Set<string>();
  const directories = new Set<string>();
  const listed = new Set<string>();
  const changed = new Set<string>();
  const use = (directory: string) => {
    if (!made.has(directory)) directories.add(directory);
  };
  const list = (directory: string) => {
    use(directory);
    if (!made.has(directory)) listed.add(directory);
  };
  const read = (path: string) => {
    if (!made.has(path)) inputs.add(path);
  };
  const replace = (path: string, by: "file" | "directory" | undefined) => {
    if (inputs.has(path)) changed.add(path);
    use(dirname(path));
    if (by === undefined) made.delete(path);
    else made.set(path, by);
  };
  const move = (from: string, to: string) => {
    const all = made.get(from) === "directory" ? [...made.keys()] : [];
    const paths = [from, ...all.filter((path) => path.startsWith(`${from}/`))].sort();
    for (const path of paths) replace(to + path.slice(from.length), made.get(path) ?? "file");
    for (const path of paths.reverse()) replace(path, undefined);
  };
  for (const event of events) {
    if ("from" in event) read(event.from);
    if (event.kind === "read") read(event.path);
    else if (event.kind === "enter") use(event.path);
    else if (event.kind === "list") list(event.path);
    else if (event.kind === "rename") move(event.from, event.path);
    else if (event.kind === "remove") replace(event.path, undefined);
    else if (event.kind === "mkdir") replace(event.path, "directory");
    else if (event.kind === "write" || event.kind === "link") replace(event.path, "file");
  }
  const onMount = (paths: Iterable<string>) =>
    [...paths]
      .flatMap((path) => pathBelow(mountPoint, path) ?? [])
      .map((path) => `/${path}`)
      .sort();
  return {
    inputs: onMount(inputs),
    outputs: onMount([...made.keys()].filter((path) => made.get(path) === "file")),
    directories: onMount(directories),
    listed: onMount(listed),
    made: onMount([...made.keys()].filter((path) => made.get(path) === "directory")),
    changed: onMount(changed),
  };
}
