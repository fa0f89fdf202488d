/**
 * Remembers the disks of local mounts, so that any worker can tell an absent disk from an empty
 * one, even after a restart (ufs/local/disks.ts).
 *
 * Invariant: the first disk seen at a path stays recorded until an operator accepts another.
 */
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import type { LocalDisks } from "../../../rpc/protocol/disks.ts";
import { type Context, patchMount, refuse } from "../core/context.ts";
import type { Mount } from "../core/model.ts";
import { mountOf } from "../core/queries.ts";

/** Maximum number of disks per mount, apart from those of roots. Every task carries the list. */
const maxDisks = 128;

/** Returns a mount's disks with those in `found` added, and those of removed layers dropped. */
export function disksWith(
  { uri, layers, disks = [] }: Pick<Mount, "uri" | "layers" | "disks">,
  found: LocalDisks = [],
): LocalDisks | undefined {
  const uris = layers?.map((layer) => layer.uri) ?? [uri];
  const all = new Map<string, LocalDisks[number]>();
  for (const disk of [...disks, ...found]) {
    const key = `${disk.uri}\0${disk.path}`;
    const fits = disk.path === "" || all.size < maxDisks;
    if (fits && uris.includes(disk.uri) && !all.has(key)) all.set(key, disk);
  }
  return all.size === 0 ? undefined : [...all.values()];
}

/** Records the disks that a listing came across. */
export function recordDisks(context: Context, command: CommandOf<"recordDisks">): void {
  const mount = mountOf(context.state, command.mount);
  if (mount === undefined) refuse("NotFound", `no mount ${command.mount} exists`);
  patchMount(context, mount.id, { disks: disksWith(mount, command.disks) });
}
