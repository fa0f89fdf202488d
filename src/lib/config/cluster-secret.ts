/**
 * The shared secret with which masters authenticate workers. It is held as a `KeyObject`, so it
 * cannot leak into logs or errors.
 */
import { createSecretKey, type KeyObject } from "node:crypto";
import { readFileSync, statSync } from "node:fs";
import { toWeirError, WeirError } from "../errors.ts";

export type ClusterSecret = KeyObject;

const minBytes = 32;
/** Maximum size of the secret. A larger file was probably specified by mistake. */
const maxBytes = 4096;

/**
 * Reads the secret from a file, ignoring surrounding white space.
 * @throws WeirError `ConfigInvalid` if the file is unreadable, not private, too short or too long
 */
export function readClusterSecret(path: string): ClusterSecret {
  const operation = `Cannot use "security.secretFile" "${path}"`;
  let text: string;
  let mode: number;
  try {
    mode = statSync(path).mode & 0o777;
    text = readFileSync(path, "utf8").trim();
  } catch (cause) {
    throw new WeirError("ConfigInvalid", toWeirError(cause, operation).message, { cause });
  }
  if ((mode & 0o077) !== 0) {
    const is = mode.toString(8).padStart(4, "0");
    throw new WeirError(
      "ConfigInvalid",
      `${operation}: its mode is ${is}, expected 0600: masters and workers alone may read it. Hint: chmod 600 "${path}"`,
    );
  }
  const bytes = Buffer.from(text);
  if (bytes.length < minBytes || bytes.length > maxBytes) {
    throw new WeirError(
      "ConfigInvalid",
      `${operation}: it has ${bytes.length} bytes of text, expected ${minBytes} to ${maxBytes}`,
    );
  }
  return createSecretKey(bytes);
}
