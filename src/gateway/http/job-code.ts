/** Builds code snapshots from uploaded files. A gateway never reads its own disk for a caller. */
import { codeFileOf } from "../../client/code/snapshot.ts";
import { type CodeFile, codeLimits, type JobCode } from "../../rpc/protocol/job-code.ts";
import type { Job } from "../../rpc/protocol/namespace.ts";
import type { CodeUpload, NewLineageJob } from "./schemas/lineage.ts";
import type { ReproRequest } from "./schemas/repro.ts";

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

export function describeCode(code: JobCode | undefined) {
  return {
    code: code?.files.map(({ path, hash }) => ({ path, sha256: hash })) ?? [],
    workingDirectory: code?.directory,
    declaredCode: [...(code?.declared ?? [])],
  };
}

/** Returns a function that applies to a job's snapshot the edits that concern that job. */
export function withEdits({ code, removedCode }: ReproRequest): (job: Job, id: number) => Job {
  const edits = code.map((upload) => ({ upload, file: fileOf(upload) }));
  return (job, id) => {
    if (job.code === undefined) return job;
    const files = new Map(job.code.files.map((file) => [file.path, file]));
    for (const path of removedCode ?? []) files.delete(path);
    for (const { upload, file } of edits) {
      const old = files.get(file.path);
      const isDeclared = job.code.declared.some((root) => file.path.startsWith(`${root}/`));
      if (old === undefined && !isDeclared && upload.job !== id) continue;
      const { isExecutable } = upload.mode === undefined ? (old ?? file) : file;
      files.set(file.path, { ...file, isExecutable });
    }
    return { ...job, code: { ...job.code, files: [...files.values()] } };
  };
}
