/** The parts of a file's writer, which its operations share. */
import type { InodeId } from "../../lib/ids.ts";
import type { BlockFileUpload } from "./block-file-upload.ts";
import type { Draft } from "./draft.ts";
import type { Durability } from "./durability.ts";
import type { WriteLease } from "./lease.ts";
import type { PendingFile } from "./pending-file.ts";
import type { WriteTargets } from "./targets.ts";
import type { WriterState } from "./writer-state.ts";

export interface WriterParts {
  readonly inode: InodeId;
  readonly targets: WriteTargets;
  readonly state: WriterState;
  readonly file: PendingFile;
  readonly durability: Durability;
  readonly lease: WriteLease;
  readonly upload: BlockFileUpload;
  readonly draft: Draft;
}
