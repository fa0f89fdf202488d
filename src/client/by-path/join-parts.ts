/** Joins the parts of a multipart upload into its file. See master/state/commands/multipart/join.ts. */
import { maxJoinedExtents, type UploadPart } from "../../rpc/protocol/multipart.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { Paths } from "../paths.ts";

/** Parts of an open multipart upload, which ends when their concatenation is published. */
export interface JoinedParts {
  readonly upload: number;
  readonly parts: readonly Pick<UploadPart, "number" | "inode" | "size">[];
  /** Returns the text to keep for clients that repeat the completion. */
  result(file: FileStatus): string;
}

/**
 * Fills a file that was created with `joins`, and returns its status once it is durable.
 * @throws WeirError `Lost` if a part is lost or was replaced; `Conflict` if the upload has ended
 */
export async function joinParts(
  paths: Paths,
  empty: FileStatus,
  { upload, parts }: JoinedParts,
): Promise<FileStatus> {
  let status = empty;
  let start = 0;
  for (const [index, { size }] of parts.entries()) {
    while (status.size < start + size) {
      const { inode, version } = status;
      const page = parts
        .slice(index, index + maxJoinedExtents)
        .map((part) => ({ number: part.number, inode: part.inode }));
      const joined = await paths.execute(
        { kind: "joinParts", upload, inode, version, parts: page, offset: status.size - start },
        "Cannot complete the upload",
      );
      status = joined.status;
    }
    start += size;
  }
  // Each part was synced when it was uploaded, so this normally moves no data. It confirms that the
  // workers still have the parts, which the masters may learn only minutes after a failure.
  const options = { read: false, write: false, unnamed: true, resolved: { status, lazy: true } };
  const handle = await paths.inodes.open(status.inode, options);
  await handle.sync().finally(() => handle.close());
  return status;
}
