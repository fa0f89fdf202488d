/** The values accepted by --write-type and --read-type. */
export const writeTypes = ["MUST_CACHE", "ASYNC_THROUGH", "CACHE_THROUGH", "THROUGH"] as const;
export const readTypes = ["CACHE", "CACHE_PROMOTE", "NO_CACHE"] as const;
