/**
 * `Inode.multipart`: the role of a file in a multipart upload (multipart/parts.ts). It is set when
 * the file is created, and stays set after the upload has ended.
 */
import { union, unsigned } from "../../../lib/codec/schema.ts";
import { inodeId } from "../../../rpc/protocol/ids.ts";

export const inodeMultipart = union({
  /** The file that the upload creates. It owns the block files of all parts. */
  whole: { upload: unsigned() },
  /** One part. `file` is the upload's `whole` file. */
  part: { upload: unsigned(), file: inodeId },
});
