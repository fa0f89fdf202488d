/**
 * Stores the content of jobs' code files, once per owner and hash.
 *
 * The code travels in the command that records the job, so an interrupted client leaves no orphaned
 * upload. The price is a size limit below that of a log entry.
 *
 * Invariants
 * 1. A file's content (`code/` row) and reference count (`coderef/` row) exist exactly while some
 *    lineage lists its hash. The count is the number of such lineages.
 * 2. Owners never share a row, so a hash reveals nothing about another user's code, and content
 *    that does not match its hash harms only its owner. Workers verify the hashes.
 */
import { bytes, struct, unsigned } from "../../../lib/codec/schema.ts";
import { type CodeFile, codeLimits, codeSizeHint } from "../../../rpc/protocol/lineage/job-code.ts";
import type { Job, JobOwner } from "../../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, refuse } from "../context/context.ts";
import { codeKey, codeReferencesKey } from "../core/keys.ts";

export const codeContent = struct({ data: bytes });
export const codeReferences = struct({ count: unsigned() });

interface OwnedJob {
  readonly job: Job;
  readonly owner: JobOwner;
}

function codeIdOf({ isAdmin, uid }: JobOwner, { hash }: CodeFile): string {
  return `${isAdmin ? "admin" : uid}/${hash}`;
}

/** Returns the ids under which a job's code files are stored. */
export function codeIdsOf({ job, owner }: OwnedJob): Set<string> {
  return new Set(job.code?.files.map((file) => codeIdOf(owner, file)));
}

/** Returns a job's code files, with the content that is stored for them. */
export function codeFilesOf(reader: PointReader, { job, owner }: OwnedJob): CodeFile[] {
  return (job.code?.files ?? []).map((file) => {
    const data = reader.read(codeContent, codeKey(codeIdOf(owner, file)))?.data;
    return { ...file, data };
  });
}

/**
 * Stores the code files of a new lineage in their own rows. Returns the job with the files' content
 * removed, for storing in the lineage record.
 */
export function retainCode({ state }: Context, { job, owner }: OwnedJob): Job {
  if (job.code === undefined) return job;
  const files: CodeFile[] = [];
  const contents = new Map<string, Uint8Array>();
  let compressedSize = 0;
  for (const { data: given, ...file } of job.code.files) {
    const id = codeIdOf(owner, file);
    const data =
      state.read(codeContent, codeKey(id))?.data ??
      given ??
      refuse("InvalidArgument", `the content of the code file "${file.path}" is missing`);
    compressedSize += data.length;
    if (compressedSize > codeLimits.compressedBytes) {
      refuse("InvalidArgument", `the job's code is too large; ${codeSizeHint}`);
    }
    contents.set(id, data);
    files.push(file);
  }
  for (const [id, data] of contents) {
    const count = state.read(codeReferences, codeReferencesKey(id))?.count ?? 0;
    // Copy the content, because it is a view that would keep the whole log entry in memory.
    if (count === 0) state.write(codeContent, codeKey(id), { data: Buffer.from(data) });
    state.write(codeReferences, codeReferencesKey(id), { count: count + 1 });
  }
  return { ...job, code: { ...job.code, files } };
}

/** Drops a deleted lineage's references, and the content that no other lineage needs. */
export function releaseCode({ state }: Context, lineage: OwnedJob): void {
  for (const id of codeIdsOf(lineage)) {
    const count = (state.read(codeReferences, codeReferencesKey(id))?.count ?? 0) - 1;
    if (count > 0) state.write(codeReferences, codeReferencesKey(id), { count });
    else for (const key of [codeKey(id), codeReferencesKey(id)]) state.delete(key);
  }
}
