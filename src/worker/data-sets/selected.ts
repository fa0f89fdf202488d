/** Finds the files of a generation that a data job covers. */
import type { Entry } from "../../data-sets/index-reader.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import { compileGlob } from "../../lib/glob.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { OpenGeneration, StoredObject } from "./generations.ts";

type Selection = Pick<Extract<Task, { kind: "share" }>, "range" | "above" | "pattern">;

/** Yields the selected files in the order of their keys, a page of the index at a time. */
export async function* selectedObjects(
  open: OpenGeneration,
  { range, above, pattern }: Selection,
): AsyncGenerator<StoredObject[]> {
  const matches = pattern === undefined ? undefined : compileGlob(pattern, { isOfPaths: true });
  const isSelected = ({ key, object }: Entry) =>
    object !== undefined &&
    object.kind !== "symlink" &&
    matches?.(above + key.slice(range.baseLength)) !== false;
  for await (const entries of open.index.between(range.from - open.first, range.to - open.first)) {
    yield entries.filter(isSelected).map((entry) => open.objectOf(entry));
    await ownLoopIteration();
  }
}
