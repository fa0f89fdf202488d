/**
 * Arithmetic on the totals of rows, from which the size and digest of any range follow. Pure.
 *
 * The totals include a sum of the rows' hashes, so two generations can compare any tree without
 * reading it.
 */
import { crc32 } from "../lib/codec/crc32.ts";
import type { Totals } from "../rpc/protocol/data-sets.ts";
import type { Row } from "./page.ts";

const digestModulus = 2 ** 48;
/** For `IndexPart.writtenSum`. */
export const writtenModulus = 2 ** 48;

export const noRows: Totals = { rows: 0, files: 0, bytes: 0, upLinks: 0, digest: 0 };

/** An object's id is a hash of its key, its version and its size. */
export function totalsOf({ key, object }: Row): Totals {
  return object === undefined
    ? { rows: 1, files: 0, bytes: 0, upLinks: 0, digest: crc32(Buffer.from(key, "latin1")) }
    : {
        rows: 1,
        files: 1,
        bytes: object.size,
        upLinks: object.kind === "symlink" && object.fingerprint.split("/").includes("..") ? 1 : 0,
        digest: Number.parseInt(object.id.slice(0, 12), 16),
      };
}

export function sum(a: Totals, b: Totals, sign = 1): Totals {
  return {
    rows: a.rows + sign * b.rows,
    files: a.files + sign * b.files,
    bytes: a.bytes + sign * b.bytes,
    upLinks: a.upLinks + sign * b.upLinks,
    digest: (a.digest + sign * b.digest + digestModulus) % digestModulus,
  };
}

export function sumAll(all: readonly Totals[]): Totals {
  return all.reduce((total, each) => sum(total, each), noRows);
}
