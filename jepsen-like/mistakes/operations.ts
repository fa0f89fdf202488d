/** The operations in a history of the "mistakes" workload. */
import type { Operation } from "../history.ts";
import type { Content, Seen } from "./content.ts";

export const routes = ["mount", "sdk", "gateway"] as const;
export type Route = (typeof routes)[number];

/** Creates or replaces a file. A file's versions are written one at a time, in rising order. */
export interface Write extends Content {
  readonly kind: "write";
  /** A write through `ufs` bypasses Weir. */
  readonly via: Route | "ufs";
  readonly isSynced: boolean;
}

/** Extends a file to `size` and syncs it, through a descriptor on a mount that stays open. */
export interface Append extends Content {
  readonly kind: "append";
}

export interface Read {
  readonly kind: "read";
  readonly path: string;
  /** A `handle` was opened by an earlier `hold`. */
  readonly via: Route | "handle";
  /** Set on the last attempt after a mistake was repaired, which must succeed if the file is due. */
  readonly isFinal?: boolean;
}

/** The calls of a client. `hold` opens a file for reading, and `release` closes any open file. */
export type Call =
  | Write
  | Append
  | Read
  | { readonly kind: "hold"; readonly path: string; readonly via: "mount" | "sdk" }
  | { readonly kind: "release"; readonly path: string }
  /** Replaces the SDK's connection, as a restart of the program would. Open files keep the old one. */
  | { readonly kind: "reconnect" };

/** The steps of the operator that change what clients may expect. */
export type Step =
  /** Saves the metadata, in a backup or in a copy of the masters' directories. */
  | { readonly kind: "save"; readonly name: string }
  /** Replaces the metadata with a saved state, or with none, while no master runs. */
  | { readonly kind: "rewind"; readonly name: string | undefined }
  /**
   * Looks for data on the workers' disks and in the UFS. `after` says that the operator has just
   * deleted data: `erasure` by hand, or `discard` through Weir.
   */
  | { readonly kind: "search"; readonly after?: "erasure" | "discard" };

export type Input = Call | Step;

/** For a read, what it saw. For a search, `FoundRecords.sizes`. */
export type Output = Seen | "absent" | { readonly sizes: Record<string, number> } | undefined;

export type MistakesOperation<Of extends Input = Input> = Operation<Of, Output>;
