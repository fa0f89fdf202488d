/** A disk that can be made to hang. */
import { DiskCalls } from "../../src/lib/os/disk-calls.ts";

export class StuckDisk extends DiskCalls {
  #answering = Promise.resolve();

  constructor(path: string) {
    super(path, { callMs: 200, maxAtOnce: 3 });
  }

  /** Blocks new disk operations until the returned function is called. */
  hang(): () => void {
    let answer: () => void = () => undefined;
    this.#answering = new Promise((resolve) => {
      answer = resolve;
    });
    return answer;
  }

  override run<T>(call: () => Promise<T>, options?: object): Promise<T> {
    return super.run(() => this.#answering.then(call), options);
  }
}
