/** Runs a limited number of calls at once, in order of arrival. Background calls go last. */
export class Slots {
  /** Calls that are running or waiting. */
  count = 0;
  readonly #limit: number;
  readonly #waiting: (() => void)[] = [];
  readonly #background: (() => void)[] = [];

  constructor(limit: number) {
    this.#limit = limit;
  }

  async run(work: () => Promise<void>, { isBackground = false } = {}): Promise<void> {
    const isFree = this.count++ < this.#limit;
    const queue = isBackground ? this.#background : this.#waiting;
    await new Promise<void>((start) => (isFree ? start() : queue.push(start)));
    try {
      await work();
    } finally {
      this.count--;
      (this.#waiting.shift() ?? this.#background.shift())?.();
    }
  }
}
