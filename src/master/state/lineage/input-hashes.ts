/**
 * Content hashes of the files that jobs read. They let a file that was written again with the same
 * bytes count as unchanged, and stand in for the recorded version during recovery.
 *
 * Invariants
 * 1. An inode's `contentHash` is valid only for the version that it names, so writes need not
 *    clear it.
 * 2. The `hash` of a job's input is set only here, never by a client, and does not change once the
 *    job has started. It is absent if no worker could read the file before the first attempt.
 */
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import type { JobOwner, LineageInput } from "../../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, patchInternal } from "../context/context.ts";
import { lineageKey } from "../core/keys.ts";
import type { Inode } from "../core/model.ts";
import { lineage } from "../core/records/lineage.ts";
import { inodeOf } from "../core/queries.ts";
import { isAsRecorded, lineageOf, producerOf } from "../core/lineage-queries.ts";
import { outputHashOf } from "./outputs.ts";

/** Returns the hex BLAKE3 of a file's current content, if it is known. Reads no data. */
export function contentHashOf(reader: PointReader, file: Inode): string | undefined {
  const known = file.lineage?.contentHash;
  if (file.lineage?.producer !== undefined) return outputHashOf(reader, file);
  return known?.version === file.version ? known.hash : undefined;
}

/** Returns whether a worker must read the file for `contentHashOf` to know its hash. */
export function needsHashing(reader: PointReader, file: Inode): boolean {
  const isSettled = file.unfinished === undefined;
  const isPlain =
    file.kind === "file" && file.lineage?.producer === undefined && file.lineage?.isHollow !== true;
  return isPlain && isSettled && contentHashOf(reader, file) === undefined;
}

/** Returns an input with the size and hash that are known for its recorded version. */
export function withHash<T extends LineageInput>(reader: PointReader, input: T): T {
  const file = input.kind === undefined ? inodeOf(reader, input.inode) : undefined;
  const isKnown = file?.kind === "file" && isAsRecorded(file, input);
  const hash = isKnown ? contentHashOf(reader, file) : undefined;
  const size = hash === undefined ? undefined : file!.size;
  // A version id that a client has sent could name any object in the bucket.
  return { ...input, size, hash, versionId: undefined, object: undefined };
}

/**
 * Like `withHash`, but keeps the recorded hash if the file has changed since it was hashed. That
 * includes an output which another user's job has recomputed: `owner` may no longer be allowed to
 * read it, and a matching hash would let the job do so.
 */
export function withLatestHash(
  reader: PointReader,
  input: LineageInput,
  owner: JobOwner,
): LineageInput {
  const file = inodeOf(reader, input.inode);
  const producer = producerOf(reader, file)?.owner;
  const isOwn =
    producer?.isAdmin === owner.isAdmin && (owner.isAdmin || producer.uid === owner.uid);
  if (file !== undefined && file.version > input.version + 1 && !isOwn) return input;
  const hashed = withHash(reader, input);
  return hashed.hash === undefined || hashed.hash === input.hash ? input : hashed;
}

/** Stores the hashes of file versions, and copies known hashes into a job that has yet to run. */
export function recordHashes(context: Context, command: CommandOf<"recordHashes">): void {
  const { state } = context;
  for (const { inode, version, hash } of command.files) {
    const file = inodeOf(state, inode);
    if (file?.version !== version || !needsHashing(state, file)) continue;
    patchInternal(context, inode, { lineage: { contentHash: { version, hash } } });
  }
  const id = command.lineage;
  const record = id && lineageOf(state, id);
  if (!record || record.committed || record.running !== undefined) return;
  const inputs = record.inputs.map((input) => withLatestHash(state, input, record.owner));
  state.write(lineage, lineageKey(id), { ...record, inputs });
}
