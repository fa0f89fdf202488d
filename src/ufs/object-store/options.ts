/** Mount options that all object stores share. */
import {
  bucketDefaults,
  type DefaultRights,
  givenDefaults,
  validateDefaultRights,
} from "../../lib/default-rights.ts";
import type { WeirError } from "../../lib/errors.ts";
import type { ObjectProperties } from "./properties.ts";
import type { AttributeOptions } from "./responses.ts";

export interface StoreOptions extends AttributeOptions {
  readonly sse?: ObjectProperties["ServerSideEncryption"];
  readonly storageClass?: ObjectProperties["StorageClass"];
  /** Whether a change of metadata always keeps an object's fingerprint. */
  readonly updatesInPlace?: boolean;
}

/**
 * Parses the options `uid`, `gid`, `fileMode` and `directoryMode`. `refuse` creates the error for an
 * invalid value.
 */
export function readDefaults(
  options: Readonly<Record<string, string>>,
  refuse: (reason: string) => WeirError,
  fallback = bucketDefaults,
): DefaultRights {
  const reason = validateDefaultRights(options);
  if (reason !== undefined) throw refuse(reason);
  return { ...fallback, ...givenDefaults(options) };
}

/**
 * Returns a function that parses a boolean option. `refuse` creates the error for an invalid value.
 */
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
