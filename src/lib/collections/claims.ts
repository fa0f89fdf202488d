/**
 * Gives each key to the first owner that asks for it, so that overlapping work is done and counted once.
 * An owner that starts again, as after a failure, gets its keys again.
 */

/** Beyond this, keys are no longer remembered, and each owner may have them once. */
const maxKeys = 1_000_000;

export class Claims<Key, Owner> {
  readonly #owners = new Map<Key, Owner>();

  /** Starts an attempt. Returns a function that is true once for each key that this owner gets. */
  begin(owner: Owner): (key: Key) => boolean {
    const seen = new Set<Key>();
    return (key) => {
      if (seen.has(key) || (this.#owners.get(key) ?? owner) !== owner) return false;
      if (this.#owners.size < maxKeys) this.#owners.set(key, owner);
      seen.add(key);
      return true;
    };
  }
}
