/**
 * Multipart uploads, which any client of the same user can continue. To complete one, pass its
 * parts to `replaceFile` as `JoinedParts`. Changing an upload that is not open fails with
 * `Conflict`. See rpc/protocol/multipart.ts.
 */
import { undefinedOn } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import {
  multipartPageSize,
  type UploadInfo,
  type UploadPart,
  type UploadSummary,
} from "../../rpc/protocol/multipart.ts";
import { withDeepestAncestor } from "./deepest-ancestor.ts";
import { createUnnamed, writeThrough } from "./whole-files.ts";
import { PathOperations } from "../paths.ts";

/**
 * The path that a multipart upload will create, and the existing ancestor directory (such as a
 * bucket) in which the upload is listed.
 */
export interface UploadTarget {
  readonly path: string;
  readonly beneath: string;
}

export class MultipartUploads extends PathOperations {
  /** Starts an upload and returns its id. `directory` is the inode of `target.beneath`. */
  async start(
    target: UploadTarget,
    fields: Pick<UploadInfo, "directory" | "initiator" | "attributes">,
  ): Promise<number> {
    const key = target.path.slice(target.beneath.length + 1);
    const { upload } = await withDeepestAncestor(this.paths, target, ({ parent }) =>
      this.paths.execute(
        { kind: "startUpload", ...fields, key, targetParent: parent },
        `Cannot start an upload to "${target.path}"`,
      ),
    );
    return upload;
  }

  /** Returns an open or completed upload, with up to `limit` parts numbered above `after`. */
  async get(
    id: number,
    { after = 0, limit = 0 } = {},
  ): Promise<(UploadInfo & { readonly parts: UploadPart[] }) | undefined> {
    const parts: UploadPart[] = [];
    for (;;) {
      const page = await this.paths.read(masterApi.getUpload, {
        upload: id,
        after: parts.at(-1)?.number ?? after,
        limit: limit - parts.length,
      });
      parts.push(...page.parts);
      if (page.parts.length < multipartPageSize) return page.upload && { ...page.upload, parts };
    }
  }

  /**
   * Returns a page of open uploads, ordered by key and id and starting at `from`. An empty page
   * marks the end.
   */
  async list(
    directory: InodeId,
    from: Pick<UploadSummary, "key" | "id">,
  ): Promise<readonly UploadSummary[]> {
    return (await this.paths.read(masterApi.listUploads, { directory, from })).uploads;
  }

  /**
   * Adds or replaces a part, durably. Nothing changes if `source` throws.
   * @param part.attributes Called after `source` has ended.
   */
  async putPart(
    target: UploadTarget,
    part: { readonly upload: number; readonly number: number; attributes(): string },
    source: AsyncIterable<Uint8Array>,
  ): Promise<void> {
    const paths = this.paths;
    const handle = await withDeepestAncestor(paths, target, (at) =>
      createUnnamed(paths, at, { mode: 0o600, partOf: part.upload }),
    );
    try {
      for await (const chunk of source) await handle.write(handle.size, chunk);
      // Each commit to a part syncs or spills its data first.
      await handle.flush();
      await paths.execute(
        { kind: "putPart", ...part, inode: handle.status.inode, attributes: part.attributes() },
        `Cannot store part ${part.number} of "${target.path}"`,
      );
    } finally {
      // The data is either flushed or unwanted, so an error from close does not matter.
      await handle.close().catch(() => undefined);
    }
  }

  /** Waits until the file of a completed upload is as durable as its write type requires. */
  async untilDurable(inode: InodeId): Promise<void> {
    // A file that has been replaced or deleted since may be gone, or hidden from the caller.
    const found = await this.paths
      .read(masterApi.getStatus, { inode, consistency: "linearizable" })
      .catch(undefinedOn("NotFound", "PermissionDenied"));
    if (found !== undefined) await writeThrough(this.paths, found.status);
  }

  async abort(upload: number): Promise<void> {
    await this.paths.execute({ kind: "abortUpload", upload }, "Cannot abort the upload");
  }
}
