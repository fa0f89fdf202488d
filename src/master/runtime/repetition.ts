import type { InodeId } from "../../lib/ids.ts";

/** The consecutive failures of a piece of work since it last advanced. */
export interface Repetition {
  /** The file or directory that it works on. */
  readonly inode: InodeId;
  readonly attempts: number;
  /** Time since the first of these failures. */
  readonly forMs: number;
  /** The latest error. */
  readonly error: string;
}
