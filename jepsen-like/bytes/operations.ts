/** What the clients of the "bytes" workload do, and what they are answered. */
import type { Failure, Timed } from "../history.ts";
import type { Content, Piece } from "./content.ts";

export type WriteType = "MUST_CACHE" | "ASYNC_THROUGH" | "CACHE_THROUGH" | "THROUGH";

/** A file is changed by the client whose it is, and by nobody else; it is read by all. */
export type BytesInput =
  /** The whole file anew, piece by piece. The write type is that of a file that is made by it. */
  | {
      readonly kind: "write";
      readonly path: string;
      readonly content: Content;
      readonly writeType: WriteType;
    }
  | { readonly kind: "append"; readonly path: string; readonly piece: Piece }
  | {
      readonly kind: "overwrite";
      readonly path: string;
      readonly at: number;
      readonly piece: Piece;
    }
  | { readonly kind: "truncate"; readonly path: string; readonly size: number }
  | { readonly kind: "rename"; readonly path: string; readonly to: string }
  | { readonly kind: "remove"; readonly path: string }
  /** Bytes [from, from + length), fewer at the end of the file. */
  | { readonly kind: "read"; readonly path: string; readonly from: number; readonly length: number }
  /**
   * By the one whose file it is, after a change whose outcome is unknown: first a change to something else, after which the
   * session's older ones can take effect no more, then the whole file is read.
   */
  | { readonly kind: "settle"; readonly path: string };

export type BytesOutput =
  | { readonly kind: "done" }
  | { readonly kind: "absent" }
  /** One checksum for each 64 KiB. */
  | { readonly kind: "bytes"; readonly length: number; readonly checksums: readonly number[] };

export type BytesResult =
  | { readonly kind: "ok"; readonly output: BytesOutput }
  | Failure
  /** It had no answer long after its deadline; `waitedFor` is the call. It may take effect, then or later. */
  | { readonly kind: "stuck"; readonly waitedFor: string };

export interface BytesOperation extends Timed {
  readonly input: BytesInput;
  readonly result: BytesResult;
}

/** A read that was answered. */
export type BytesReading = BytesOperation & {
  readonly input: Extract<BytesInput, { kind: "read" | "settle" }>;
  readonly result: { readonly kind: "ok" };
};

export function isReading(operation: BytesOperation): operation is BytesReading {
  const { input, result } = operation;
  return (input.kind === "read" || input.kind === "settle") && result.kind === "ok";
}

/** Longer than any file. */
export const wholeFile = 2 ** 30;

/** The client that reads all files when everything is healed: it must be answered. */
export const lastReader = -1;
/** Reads what the stores have then, past the cluster. */
export const storeReader = -2;
