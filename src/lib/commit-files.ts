/**
 * The files of a UFS that has commits. A file's fingerprint is the digest of its content, pinned to a commit
 * that has it (pinned-fingerprints.ts). Only the digest names its block file, so that it stays cached in the
 * next commit.
 */
import { createHash } from "node:crypto";
import { WeirError } from "./errors.ts";
import { unpinFingerprint } from "./pinned-fingerprints.ts";

/** The mount options that choose the files. */
export const selectionOptions = ["include", "exclude"] as const;

export const nothingSelected =
  "it has no file, or none that the options include and exclude select";

/** A file in Git LFS or Xet has a SHA-256. Any other has only the id of its Git blob. */
export const digestPattern = /^(?:[\da-f]{64}|[\da-f]{40})$/;

/**
 * Passes on the chunks of a whole file, but not the last one unless all match the fingerprint.
 * @throws WeirError `Corrupt`
 */
export async function* checkedContent(
  chunks: AsyncIterable<Uint8Array>,
  file: { readonly fingerprint: string; readonly size: number },
  operation: string,
): AsyncGenerator<Uint8Array> {
  const expected = unpinFingerprint(file.fingerprint).fingerprint;
  const [name, hash] =
    expected.length === 64
      ? ["SHA-256", createHash("sha256")]
      : ["Git blob id", createHash("sha1").update(`blob ${file.size}\0`)];
  let left = file.size;
  for await (const chunk of chunks) {
    if (chunk.length === 0) continue;
    hash.update(chunk);
    left -= chunk.length;
    const found = left > 0 ? expected : hash.digest("hex");
    if (found !== expected) {
      const reason = `its content has the ${name} ${found}, but the repository lists ${expected}`;
      throw new WeirError("Corrupt", `${operation}: ${reason}`);
    }
    yield chunk;
  }
}
