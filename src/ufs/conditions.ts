/** Precondition checks for a UFS that cannot enforce them atomically. */
import { createHash } from "node:crypto";
import { WeirError } from "../lib/errors.ts";
import { contentPart } from "./local/stat.ts";
import { cannot } from "./paths.ts";
import type { Expected, UnderFileSystem } from "./types.ts";
import type { UfsStat } from "./entries.ts";

/**
 * Checks a precondition. `found` is the fingerprint at the path now, undefined if there is none.
 * @throws WeirError `Conflict`
 */
export function requireExpected(
  expected: Expected,
  found: string | undefined,
  operation: string,
): void {
  if (expected === undefined) return;
  const isMet =
    expected === null || found === undefined
      ? expected === null && found === undefined
      : contentPart(expected) === contentPart(found);
  if (!isMet) throw conflictError(operation);
}

export function conflictError(operation: string): WeirError {
  return new WeirError("Conflict", `${operation}: it was changed outside Weir`);
}

/**
 * Call this before comparing, recording or copying a file's rights or mtime. Relying on the next
 * request to fail is not enough, because the refusal can end at any moment.
 * @throws WeirError `PermissionDenied` if `stat` has only guesses for them
 */
export function requireMetadata(
  ufs: UnderFileSystem,
  path: string,
  stat: UfsStat | undefined,
): void {
  if (stat?.lacksMetadata !== true) return;
  const reason = "the UFS refuses to show its metadata; allow the mount's credentials to read it";
  throw new WeirError("PermissionDenied", `${cannot(ufs, "examine", path)}: ${reason}`);
}

/** Reads both streams to their ends, one after the other, and compares their checksums. */
export async function areSameBytes(
  one: AsyncIterable<Uint8Array>,
  other: AsyncIterable<Uint8Array>,
): Promise<boolean> {
  const [a, b] = [createHash("sha256"), createHash("sha256")];
  for await (const part of one) a.update(part);
  for await (const part of other) b.update(part);
  return a.digest().equals(b.digest());
}
