/** Gives test clusters the data threads of a real server. With two cores, the default is none. */

/** Sets the environment that servers, mounts and commands inherit, unless the caller has set it. */
export function useDataThreads(): void {
  process.env["WEIR_WORKER_DATA_THREADS"] ??= "2";
  process.env["WEIR_CLIENT_DATA_THREADS"] ??= "2";
}
