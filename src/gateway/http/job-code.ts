/** Builds code snapshots from uploaded files. A gateway never reads its own disk for a caller. */
import { codeFileOf } from "../../client/lineage/code-snapshots/snapshot.ts";
import { bisect } from "../../lib/collections/sorted-ids.ts";
import { WeirError } from "../../lib/errors.ts";
import {
  type CodeFile,
  codeLimits,
  codeSizeHint,
  type JobCode,
} from "../../rpc/protocol/lineage/job-code.ts";
import type { Job } from "../../rpc/protocol/lineage/jobs.ts";
import type { CodeUpload, NewLineageJob } from "../../api/schemas/lineage.ts";
import type { ReproRequest } from "../../api/schemas/repro.ts";

/** The size in bytes of a request body that fits the largest snapshot in Base64. */
export const codeBodyLimit = 1.5 * codeLimits.bytes;

function fileOf({ path, content, mode = 0 }: CodeUpload): CodeFile {
  return codeFileOf(path, Buffer.from(content, "base64"), (mode & 0o111) !== 0);
}

export function uploadedCode({
  code,
  workingDirectory,
  declaredCode,
}: Pick<NewLineageJob, "code" | "workingDirectory" | "declaredCode">): JobCode | undefined {
  if (code.length === 0 && workingDirectory === undefined) return undefined;
  return { directory: workingDirectory ?? "/", declared: declaredCode, files: code.map(fileOf) };
}

/**
 * Returns a function that updates one job's code snapshot with the request's uploads and removals.
 * They are indexed once, so each call visits only those that concern its job.
 * @throws WeirError `InvalidArgument` from that function if the job would have too many files
 */
export function withEdits({ code, removedCode }: ReproRequest): (job: Job, id: number) => Job {
  const removed = new Set(removedCode);
  const uploads = new Map(code.map((upload) => [upload.path, upload]));
  const sorted = [...uploads.keys()].sort();
  const added = new Map<number | undefined, Set<string>>();
  for (const { job, path } of code) added.set(job, (added.get(job) ?? new Set<string>()).add(path));
  const compressed = new Map<string, CodeFile>();
  return (job, id) => {
    if (job.code === undefined) return job;
    const kept = job.code.files.filter(({ path }) => !removed.has(path));
    const files = new Map(kept.map((file) => [file.path, file]));
    const apply = (path: string) => {
      const upload = uploads.get(path);
      if (upload === undefined) return;
      const file = compressed.get(path) ?? fileOf(upload);
      compressed.set(path, file);
      const { isExecutable } = upload.mode === undefined ? (files.get(path) ?? file) : file;
      if (files.set(path, { ...file, isExecutable }).size <= codeLimits.files) return;
      const reason = `its code would have more than ${codeLimits.files} files; ${codeSizeHint}`;
      throw new WeirError("InvalidArgument", `Cannot update lineage ${id}: ${reason}`);
    };
    for (const { path } of kept) apply(path);
    for (const path of added.get(id) ?? []) apply(path);
    // Add the uploads below the job's declared code directories. `next` never moves back, so each
    // upload is visited once even if those directories are nested or repeated.
    let next = 0;
    for (const prefix of job.code.declared.map((root) => `${root}/`).sort()) {
      const first = bisect(sorted.length, (index) => sorted[index]! < prefix);
      next = Math.max(next, first);
      while (sorted[next]?.startsWith(prefix) === true) apply(sorted[next++]!);
    }
    return { ...job, code: { ...job.code, files: [...files.values()] } };
  };
}
