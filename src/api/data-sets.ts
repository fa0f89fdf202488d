/** Converts the generations of a data set to their JSON form. */
import { type GenerationList, readersOf } from "../client/by-path/data-sets.ts";
import { redactUri } from "../lib/redact-uri.ts";
import { pick } from "./fields.ts";
import { toApiMessage } from "./paths.ts";
import type { DataSet } from "./schemas/data-sets.ts";

export function generationsOf(list: GenerationList): DataSet {
  const { generations, runs, build, error } = list;
  return {
    generations: generations
      .toSorted((a, b) => a.number - b.number)
      .map((each) => ({
        ...pick(each, "number", "name", "sealedAtMs", "files", "bytes", "skipped", "commit"),
        isCurrent: each === generations.at(-1),
        isClosed: each.isClosed,
        source: each.source && { kind: each.source.kind, uri: redactUri(each.source.uri) },
        readByJob: runs.find(({ first }) => first === each.first)?.lineage,
        damage: each.damage && toApiMessage(each.damage.reason),
      })),
    readers: readersOf(list).map((each) => ({ ...each, uids: [...each.uids] })),
    build: build && { files: build.files, error: build.error && toApiMessage(build.error) },
    error: error && toApiMessage(error),
  };
}
