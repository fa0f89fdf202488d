/** The input of one part of `throughput`. */
import type { SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import type { BenchOptions } from "../options.ts";

export interface Part extends BenchOptions {
  /** An empty directory, which is removed afterwards. */
  readonly home: string;
  /** A bucket without latency. */
  readonly bucket: SyntheticBucket;
  /** `sizeMib` in bytes. */
  readonly bytes: number;
}
