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

/** A group of a writer's operations. */
export abstract class WriterOperations {
  protected readonly inode: InodeId;
  protected readonly targets: WriteTargets;
  protected readonly state: WriterState;
  protected readonly file: PendingFile;
  protected readonly durability: Durability;
  protected readonly lease: WriteLease;
  protected readonly upload: BlockFileUpload;
  protected readonly draft: Draft;

  constructor(parts: WriterParts) {
    this.inode = parts.inode;
    this.targets = parts.targets;
    this.state = parts.state;
    this.file = parts.file;
    this.durability = parts.durability;
    this.lease = parts.lease;
    this.upload = parts.upload;
    this.draft = parts.draft;
  }
}
