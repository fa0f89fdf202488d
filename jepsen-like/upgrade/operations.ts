/** The calls of the "upgrade" workload, and the contents of its files. */
import { createHash } from "node:crypto";
import type { Operation } from "../history.ts";

export interface Call {
  readonly kind: string;
  /** Relative to the root of the namespace. */
  readonly path: string;
  /** For a call that leaves a file at `path`: its size in bytes. */
  readonly size?: number;
}

/** The output of `chmod` is the resulting mode. */
export type UpgradeOperation = Operation<Call, number | undefined>;

/** The mode that clients ask for. */
export const stickyMode = 0o1640;

/** Returns the first `size` bytes of the endless content of a path. */
export function contentOf(path: string, size: number): Buffer {
  return createHash("shake128", { outputLength: size }).update(path).digest();
}
