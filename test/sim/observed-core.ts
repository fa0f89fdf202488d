/** Wraps the real core to check invariants after every iteration and to apply planted bugs. */
import { type Output, RaftCore } from "../../src/raft/core.ts";
import type { CoreOptions } from "../../src/raft/state.ts";

export class ObservedCore extends RaftCore {
  readonly #onOutput: (output: Output) => Output;

  constructor(options: CoreOptions, onOutput: (output: Output) => Output) {
    super(options);
    this.#onOutput = onOutput;
  }

  override take(): Output {
    return this.#onOutput(super.take());
  }
}
