/** Mount options that all object stores share. */
import type { WeirError } from "../../lib/errors.ts";
import type { ObjectProperties } from "./properties.ts";

export interface StoreOptions {
  /** If false, objects have default modes and owners, and changes to them are not persisted. */
  readonly attributes: boolean;
  readonly sse?: ObjectProperties["ServerSideEncryption"];
  readonly storageClass?: ObjectProperties["StorageClass"];
}

/** Returns a function that parses a boolean option, and throws the error of `refuse`. */
export function flagReader(
  options: Readonly<Record<string, string>>,
  refuse: (reason: string) => WeirError,
): (name: string, fallback: boolean) => boolean {
  return (name, fallback) => {
    const value = options[name] ?? String(fallback);
    if (value === "true" || value === "false") return value === "true";
    throw refuse(`${name} is "${value}", expected true or false`);
  };
}
