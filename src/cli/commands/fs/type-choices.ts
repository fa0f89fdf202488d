/** The write types and read types that people can choose from, as they type them. */
export const writeTypes = ["MUST_CACHE", "ASYNC_THROUGH", "CACHE_THROUGH", "THROUGH"] as const;
export const readTypes = ["CACHE", "CACHE_PROMOTE", "NO_CACHE"] as const;
