/** Removes the first occurrence of `item` in place, if there is one. */
export function removeItem<T>(items: T[], item: T): void {
  const at = items.indexOf(item);
  if (at >= 0) items.splice(at, 1);
}
