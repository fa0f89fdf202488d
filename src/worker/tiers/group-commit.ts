/** Group commit: runs one batch at a time, with all items that arrived before it began. */
export function batched<T>(run: (items: T[]) => Promise<void>): (item: T) => Promise<void> {
  const waiting: T[] = [];
  let last = Promise.resolve();
  const next = () => run(waiting.splice(0));
  return (item) => {
    if (waiting.push(item) === 1) last = last.then(next, next);
    return last;
  };
}
