/**
 * Remembers the disks of local mounts, so that any worker can tell an absent disk from an empty
 * one, even after a restart (ufs/local/disks.ts).
 *
 * Invariant: the first disk seen at a path stays recorded until an operator accepts another.
 */
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import type { LocalDisks } from "../../../rpc/protocol/disks.ts";
import { type Context, patchMount, refuse } from "../context/context.ts";
import type { Link, Mount } from "../core/model.ts";
import { inodeOf, mountOf } from "../core/queries.ts";
import { ufsPathOfLink } from "./ufs-paths.ts";

/** Returns a mount's disks with those in `found` added, and those of removed layers dropped. */
export function disksWith(
  { uri, layers, disks = [] }: Pick<Mount, "uri" | "layers" | "disks">,
  found: LocalDisks = [],
): LocalDisks | undefined {
  const uris = layers?.map((layer) => layer.uri) ?? [uri];
  const all = new Map<string, LocalDisks[number]>();
  for (const disk of [...disks, ...found]) {
    const key = `${disk.uri}\0${disk.path}`;
    if (uris.includes(disk.uri) && !all.has(key)) all.set(key, disk);
  }
  return all.size === 0 ? undefined : [...all.values()];
}

/** Records the disks that a listing came across. */
export function recordDisks(context: Context, command: CommandOf<"recordDisks">): void {
  const mount = mountOf(context.state, command.mount);
  if (mount === undefined) refuse("NotFound", `no mount ${command.mount} exists`);
  patchMount(context, mount.id, { disks: disksWith(mount, command.disks) });
}

/** Returns the UFS paths of the disks below a mount's root that are `above` or `within` an entry. */
export function disksAround(
  { state }: Context,
  link: Link,
): { above: string | undefined; within: string | undefined } {
  const { disks = [], layers } = mountOf(state, inodeOf(state, link.parent)!.mountId) ?? {};
  // A union copies the files of its read-only layers.
  const nested = disks
    .filter(
      ({ uri, path }) => path !== "" && layers?.find((each) => each.uri === uri)?.readOnly !== true,
    )
    .map(({ path }) => path)
    .sort((a, b) => b.length - a.length);
  const path = nested.length === 0 ? undefined : ufsPathOfLink(state, link);
  return {
    above: nested.find((disk) => path?.startsWith(`${disk}/`)),
    within: path && nested.find((disk) => `${disk}/`.startsWith(`${path}/`)),
  };
}

/** Fails with `NotSupported` if moving the entry would take a disk from its recorded path. */
export function requireNoDiskWithin(context: Context, link: Link): void {
  if (disksAround(context, link).within === undefined) return;
  const hint = "unmount it, and run weir fs update-mount PATH --accept-disks";
  refuse("NotSupported", `a disk is mounted at or below "${link.name}" in the UFS; ${hint}`);
}

/**
 * Refuses a rename that the UFS could never execute, which would block all later write-back of both
 * names. `mv` answers `CrossMount` by copying.
 */
export function requireOneDisk(context: Context, { from, to }: { from: Link; to: Link }): void {
  requireNoDiskWithin(context, from);
  requireNoDiskWithin(context, to);
  if (disksAround(context, from).above !== disksAround(context, to).above)
    refuse("CrossMount", "the target is on another disk of the UFS");
}
