interface Waiter {
  readonly weight: number;
  readonly start: () => void;
}

/**
 * Runs a limited number of calls at once, in order of arrival. Background calls go last. A call takes
 * `weight` slots, or all of them if there are fewer.
 */
export class Slots {
  /** Calls that are running or waiting. */
  count = 0;
  #free: number;
  readonly #limit: number;
  readonly #waiting: Waiter[] = [];
  readonly #background: Waiter[] = [];

  constructor(limit: number) {
    this.#limit = this.#free = limit;
  }

  async run<T>(work: () => Promise<T>, { isBackground = false, weight = 1 } = {}): Promise<T> {
    const taken = Math.min(weight, this.#limit);
    this.count++;
    const queue = isBackground ? this.#background : this.#waiting;
    await new Promise<void>((start) => {
      queue.push({ weight: taken, start });
      this.#startWaiting();
    });
    try {
      return await work();
    } finally {
      this.count--;
      this.#free += taken;
      this.#startWaiting();
    }
  }

  #startWaiting(): void {
    for (;;) {
      const queue = this.#waiting.length > 0 ? this.#waiting : this.#background;
      if (queue[0] === undefined || queue[0].weight > this.#free) return;
      this.#free -= queue[0].weight;
      queue.shift()!.start();
    }
  }
}
