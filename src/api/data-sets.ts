/** Converts the generations of a data set to their JSON form. */
import type { GenerationList } from "../client/by-path/data-sets.ts";
import { redactUri } from "../lib/redact-uri.ts";
import { pick } from "./fields.ts";
import { toApiMessage } from "./paths.ts";
import type { DataSet } from "./schemas/data-sets.ts";

export function generationsOf({ generations, runs, build, error }: GenerationList): DataSet {
  return {
    generations: generations.map((each) => ({
      ...pick(each, "number", "name", "sealedAtMs", "files", "bytes", "skipped", "commit"),
      isCurrent: each === generations.at(-1),
      source: each.source && { kind: each.source.kind, uri: redactUri(each.source.uri) },
      readByJob: runs.find(({ first }) => first === each.first)?.lineage,
      damage: each.damage && toApiMessage(each.damage.reason),
    })),
    build: build && { files: build.files, error: build.error && toApiMessage(build.error) },
    error: error && toApiMessage(error),
  };
}
