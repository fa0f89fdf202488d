/** The command line options that main.ts passes to a benchmark. */
export interface BenchOptions {
  /** Length of one measurement in seconds. */
  readonly seconds: number;
  /** Operations to measure, or empty for all. Not every benchmark supports this. */
  readonly only: readonly string[];
  /**
   * Where to write CPU profiles; the peer is not measured then. Benches without profiles ignore it.
   */
  readonly profile: string | undefined;
  /** Leader kills in `failover`. Every four kills add one SIGTERM, transfer and pause. */
  readonly kills: number;
  /** File count for `scale`, `scale-out`, `load`, `fuse` and `block-files`, each with a default. */
  readonly files: number | undefined;
  /** Text that each job of `lineage` sorts, in KiB. */
  readonly jobKib: number;
  /** Size of the file that `gateway` uploads and downloads, in MiB. */
  readonly fileMib: number;
  /** Size of the large file of `throughput`, in MiB. A multiple of 16. */
  readonly sizeMib: number;
  /** Number of masters in `scale`, `scale-out` and `fuse`. */
  readonly masters: 1 | 3;
  /** `scale`: prefill one master's metastore, then measure startup and adding a member. */
  readonly filled: boolean;
  /** `scale`: give the leader a dedicated CPU while pauses are measured. */
  readonly apart: boolean;
  /** `reads`, `dlio` and `workday`: the systems to measure, or empty for all. */
  readonly systems: readonly string[];
  /** `workday`: the users who run the programs, or empty for all. */
  readonly users: readonly string[];
  /** `workday`: use a tree of a few dozen files, to try the benchmark itself. */
  readonly small: boolean;
  /** `reads`, `workday` and `throughput`: the number of runs of which the median is reported. */
  readonly runs: number;
  /** `reads` and `throughput`: start the cached passes at once, before the metadata has aged. */
  readonly fresh: boolean;
  /** `scale-out`: limit links with proxies even if the kernel could. */
  readonly proxied: boolean;
  /** `scale-out`: the number of light clients. There is a simulated worker for every five. */
  readonly clients: number;
}
