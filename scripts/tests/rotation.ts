/** Varies which tests a run with a time limit reaches. */
import { createHash } from "node:crypto";

/**
 * Returns the jobs in an order that depends only on their names and on `seed`, such as a commit id.
 * Every job is equally likely to come first, however many files its suite has.
 */
export function rotated<T extends { readonly name: string }>(
  jobs: readonly T[],
  seed: string,
): T[] {
  const rank = ({ name }: T) => createHash("sha256").update(`${seed}\n${name}`).digest();
  return jobs.toSorted((a, b) => Buffer.compare(rank(a), rank(b)));
}
