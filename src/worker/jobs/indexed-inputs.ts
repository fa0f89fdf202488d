/** Lists and reads the files of a job's input that is in a data set. */
import type { Entry } from "../../data-sets/index-reader.ts";
import { resolveIn, selected } from "../../data-sets/selection.ts";
import { hasCode, undefinedOn, WeirError } from "../../lib/errors.ts";
import type { IndexedInput } from "../../rpc/protocol/data-sets.ts";
import { textOf } from "../../ufs/paths.ts";
import type { Generations, StoredObject } from "../data-sets/generations.ts";

export interface IndexedSources {
  readonly generations: Pick<Generations, "with" | "read">;
  readonly signal: AbortSignal;
}

/** `below` is relative to the input, and empty for a single file. A directory has no content. */
export interface IndexedFile {
  readonly below: string;
  readonly content: AsyncIterable<Uint8Array> | undefined;
  readonly size: number;
  readonly mode: number;
}

/**
 * Returns the entries that an input selects in its generation. A file is read when its content is.
 * @throws WeirError `JobFailed` for a symbolic link that leads to no file of the data set
 */
export function indexedFiles(
  { first, key }: IndexedInput,
  pattern: string | undefined,
  sources: IndexedSources,
): Promise<IndexedFile[]> {
  return sources.generations.with(first, sources.signal, async (open) => {
    const { index } = open;
    const base = key === "" ? undefined : await index.find(key);
    if (key !== "" && base === undefined) throw cannotStage(key, "its generation does not have it");
    const targetOf = async (entry: Entry) => {
      if (entry.object?.kind !== "symlink") return entry;
      const found = await resolveIn(index, entry.key, { follow: true, shown: entry.key }).catch(
        undefinedOn("NotFound"),
      );
      if (found && "entry" in found && found.entry?.object) return found.entry;
      throw cannotStage(entry.key, "it is a symbolic link that leads to no file of the data set");
    };
    const files: IndexedFile[] = [];
    for await (const entries of selected(index, base, pattern)) {
      for (const entry of entries) {
        const target = await targetOf(entry);
        files.push({
          below: entry.key.slice(key.length, entry.object ? undefined : -1),
          content: target.object && contentOf(open.objectOf(target), sources),
          size: target.object?.size ?? 0,
          mode: target.object?.kind === "executable" ? 0o755 : 0o644,
        });
      }
    }
    return files;
  });
}

async function* contentOf(object: StoredObject, { generations, signal }: IndexedSources) {
  try {
    yield* generations.read(object, { from: 0, to: object.size }, signal);
  } catch (error) {
    if (!hasCode(error, "Stale", "NotFound")) throw error;
    throw cannotStage(object.path, "its object has changed since the data set was indexed");
  }
}

function cannotStage(key: string, reason: string): WeirError {
  return new WeirError("JobFailed", `Cannot stage "${textOf(key)}" of a data set: ${reason}`);
}
