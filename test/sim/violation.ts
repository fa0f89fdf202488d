/** Thrown when a simulation invariant is violated. */
export class Violation extends Error {}

/** @throws Violation if `holds` is false; the message is built lazily */
export function require(holds: boolean, claim: () => string): asserts holds {
  if (!holds) throw new Violation(claim());
}
