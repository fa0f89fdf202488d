/** Checks the lists of `--only` and `--systems`. */

/** Returns `names`, or `all` if there are none. @throws Error for an unknown name */
export function chosen(names: readonly string[], all: readonly string[]): readonly string[] {
  const unknown = names.find((name) => !all.includes(name));
  if (unknown !== undefined) throw new Error(`expected one of ${all.join(", ")}, not "${unknown}"`);
  return names.length > 0 ? names : all;
}
