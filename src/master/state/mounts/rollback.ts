/**
 * Returns a data set to an earlier generation, which keeps its number, its inode ids and its cached files.
 *
 * The previous generation therefore stays until the next sync, even if nothing uses it. But a file that an
 * administrator has removed must not stay readable for that long. So it is closed when it would otherwise
 * be dropped, and a rollback opens it again.
 */
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { type Context, patchInode, refuse } from "../context/context.ts";
import type { GenerationOf } from "../core/data-sets.ts";
import type { MountIndex } from "../core/index-rows.ts";
import { lastNumberOf, patchGeneration, patchIndex, requireDataSet } from "./generations.ts";

/** Returns why a generation cannot become the current one, if so. */
function obstacleOf({ mount, generation }: GenerationOf): string | undefined {
  if (generation.damage !== undefined) return "has a damaged index";
  const isExposed = generation.hasPrivate && mount.sharedMode === undefined;
  return isExposed ? "has files that not everyone may read, and the data set is shared" : undefined;
}

export function isKeptForRollback(found: GenerationOf): boolean {
  return found.generation === found.mount.index.generations.at(-2) && !obstacleOf(found);
}

/** Returns whether an earlier generation is current, and no sync has been requested since. */
export function isRolledBack({
  generations,
  lastNumber,
  requested,
  rolledBackAt,
}: MountIndex): boolean {
  return rolledBackAt === requested && generations.at(-1)!.number < lastNumber!;
}

function requireGeneration(
  context: Context,
  { mount: id, number }: CommandOf<"rollBackDataSet" | "closeGeneration">,
): GenerationOf {
  const mount = requireDataSet(context, id);
  const generation = mount.index.generations.find((each) => each.number === number);
  return generation ? { mount, generation } : refuse("NotFound", `it has no generation ${number}`);
}

export function rollBackDataSet(context: Context, command: CommandOf<"rollBackDataSet">): void {
  const found = requireGeneration(context, command);
  const [{ id, root, index }, { generation }] = [found.mount, found];
  if (generation === index.generations.at(-1)) return;
  const obstacle = obstacleOf(found);
  if (obstacle !== undefined)
    refuse("InvalidArgument", `generation ${generation.number} ${obstacle}`);
  const others = index.generations.filter((each) => each !== generation);
  const generations = [...others, { ...generation, isClosed: undefined }];
  patchIndex(context, id, {
    generations,
    lastNumber: lastNumberOf(index),
    rolledBackAt: index.requested,
  });
  patchInode(context, root, { mtime: context.wallTime, ctime: context.wallTime });
}

export function closeGeneration(context: Context, command: CommandOf<"closeGeneration">): void {
  const { mount, generation } = requireGeneration(context, command);
  if (generation === mount.index.generations.at(-1))
    refuse("InvalidArgument", "it is the current one");
  patchGeneration(context, mount.id, generation.number, { isClosed: true });
  // That ends the clients' grants.
  patchInode(context, mount.root, { ctime: context.wallTime });
}
