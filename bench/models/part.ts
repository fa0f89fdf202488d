/** The input of one part of `models`. */
import type { BenchOptions } from "../options.ts";

export interface Part extends BenchOptions {
  /** An empty directory, which is removed afterwards. */
  readonly home: string;
}
