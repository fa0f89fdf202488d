/** Finds the files of a generation that a data job covers. */
import type { Entry } from "../../data-sets/index-reader.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import { compileGlob } from "../../lib/glob.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { OpenGeneration, StoredObject } from "./generations.ts";
import type { IndexLinks } from "./links.ts";

export type Selection = Pick<Extract<Task, { kind: "share" }>, "range" | "above" | "pattern"> & {
  /** Adds the files that symbolic links lead to. */
  readonly follower?: IndexLinks | undefined;
};

/** Yields the selected files, a page of the index at a time. */
export async function* selectedObjects(
  open: OpenGeneration,
  selection: Selection,
): AsyncGenerator<StoredObject[]> {
  for await (const entries of selectedEntries(open, selection)) {
    yield entries.map((entry) => open.objectOf(entry));
    await ownLoopIteration();
  }
}

async function* selectedEntries(
  open: OpenGeneration,
  { range, above, pattern, follower }: Selection,
): AsyncGenerator<Entry[]> {
  const selectedOf = (key: string) => above + key.slice(range.baseLength);
  const matches = pattern === undefined ? undefined : compileGlob(pattern, { isOfPaths: true });
  const isSelected = ({ key, object }: Entry) =>
    object !== undefined && object.kind !== "symlink" && matches?.(selectedOf(key)) !== false;
  for await (const entries of open.index.between(range.from - open.first, range.to - open.first)) {
    yield entries.filter(isSelected);
    if (follower !== undefined) yield* follower.behind(entries, selectedOf);
  }
  if (follower !== undefined) yield* follower.targets();
}
