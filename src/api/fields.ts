/**
 * Helpers for the conversions in this folder, which serve both the REST API and `--json`. The CLI
 * prints their results without a schema, so they must pick fields instead of spreading RPC values.
 */
import type { Timestamp } from "../rpc/protocol/namespace.ts";

export function pick<T, K extends keyof T>(from: T, ...keys: K[]): Pick<T, K> {
  return Object.fromEntries(keys.map((key) => [key, from[key]])) as Pick<T, K>;
}

export function epochMsOf({ sec, nsec }: Timestamp): number {
  return sec * 1000 + Math.floor(nsec / 1e6);
}
