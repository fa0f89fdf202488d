/** Operations and results of the "bytes" workload. */
import type { Failure, Timed } from "../history.ts";
import type { Content, Piece } from "./content.ts";

export type WriteType = "MUST_CACHE" | "ASYNC_THROUGH" | "CACHE_THROUGH" | "THROUGH";

/** Only a file's owner changes it. Every client reads it. */
export type BytesInput =
  /** Rewrites the whole file in pieces. The write type applies if this creates the file. */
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
   * Resolves an unknown outcome. The owner first makes an unrelated change, which fences the
   * session's older requests, and then reads the whole file.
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
  /** The call `waitedFor` was still pending long after its deadline. It may yet take effect. */
  | { readonly kind: "stuck"; readonly waitedFor: string };

export interface BytesOperation extends Timed {
  readonly input: BytesInput;
  readonly result: BytesResult;
}

/** A read that completed. */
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

/** The client that reads all files after healing. Its reads must succeed. */
export const lastReader = -1;
/** The client that then reads directly from each UFS. */
export const storeReader = -2;
