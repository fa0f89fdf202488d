/** Deletes abandoned hidden files in an HDFS directory (../sweep.ts). */
import { undefinedOn } from "../../lib/errors.ts";
import { privateDirectories, temporaryPrefix } from "../../lib/reserved-names.ts";
import { requirePermit } from "../errors.ts";
import { latin1Of, replacedName, replacedPrefix, textOf } from "../paths.ts";
import { sweepFiles } from "../sweep.ts";
import type { SweepOptions, SweepPage } from "../types.ts";
import type { WebHdfs } from "./client.ts";
import { partOf } from "./names.ts";

/** `hdfsPath` is the HDFS path of the directory `path`. */
export async function sweepDirectory(
  hdfs: WebHdfs,
  { path, hdfsPath }: { readonly path: string; readonly hdfsPath: string },
  options: SweepOptions,
  operation: string,
): Promise<SweepPage> {
  const prefix = privateDirectories.includes(path) ? "" : temporaryPrefix;
  const batch = await hdfs
    .list(hdfsPath, textOf(options.after ?? prefix), operation, options.signal)
    .catch(undefinedOn("NotFound"));
  if (batch === undefined) return { candidates: [] };
  // HDFS sets the atime on creation. The mtime is not enough, because a running write may already
  // have backdated it to that of the Weir file.
  const times = new Map(
    batch.statuses.map(({ pathSuffix, modificationTime, accessTime = 0 }) => [
      latin1Of(pathSuffix),
      Math.max(modificationTime, accessTime),
    ]),
  );
  const names = [...times.keys()];
  const files = {
    names,
    changedMsOf: (name: string) => times.get(name),
    replacedNameOf: (name: string) => replacedName(latin1Of(partOf(name))),
    remove: async (name: string) => {
      requirePermit(options, operation);
      await hdfs.remove(`${hdfsPath}/${name}`, operation).catch(undefinedOn("NotEmpty"));
    },
  };
  const hasMore = batch.left > 0 && names.at(-1)?.startsWith(prefix) === true;
  // A crash between the two renames of a write leaves the previous version as the only one.
  const onlyVersions = new Set(options.unused?.filter((name) => name.startsWith(replacedPrefix)));
  const pages = onlyVersions.size > 0 ? hdfs.pages(hdfsPath, operation, options.signal) : [];
  for await (const page of pages) {
    for (const { pathSuffix } of page) onlyVersions.delete(replacedName(latin1Of(pathSuffix)));
    if (onlyVersions.size === 0) break;
  }
  const unused = options.unused?.filter((name) => !onlyVersions.has(name)) ?? [];
  return {
    candidates: await sweepFiles(path, files, { ...options, unused }),
    after: hasMore ? names.at(-1) : undefined,
  };
}
