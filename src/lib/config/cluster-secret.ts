/**
 * The shared secret with which masters authenticate workers. It is held as a `KeyObject`, so it
 * cannot leak into logs or errors.
 */
import { createSecretKey, type KeyObject } from "node:crypto";
import { type Stats, statSync } from "node:fs";
import { toWeirError, WeirError } from "../errors.ts";
import { isPrivate } from "../os/private-files.ts";
import { readTextFile } from "../user-text.ts";

export type ClusterSecret = KeyObject;

const minBytes = 32;
/** Maximum size of the secret. A larger file was probably specified by mistake. */
const maxBytes = 4096;

/**
 * Reads a secret file. It has one secret per line, oldest first, and several during a rotation.
 * @throws WeirError `ConfigInvalid` if the file is unreadable, not private, too short or too long
 */
export function readClusterSecrets(path: string): ClusterSecret[] {
  const operation = `Cannot use "security.secretFile" "${path}"`;
  let text: string;
  let stats: Stats;
  try {
    stats = statSync(path);
    text = readTextFile(path, operation);
  } catch (cause) {
    throw new WeirError("ConfigInvalid", toWeirError(cause, operation).message, { cause });
  }
  if (!isPrivate(stats)) {
    const is = (stats.mode & 0o777).toString(8).padStart(4, "0");
    throw new WeirError(
      "ConfigInvalid",
      `${operation}: its mode is ${is}, expected 0600: masters and workers alone may read it. Hint: chmod 600 "${path}"`,
    );
  }
  return parseClusterSecrets(text, operation);
}

/**
 * Converts the text of a secret file. `operation` starts the error message.
 * @throws WeirError `ConfigInvalid` if the text is too short or too long
 */
export function parseClusterSecrets(text: string, operation: string): ClusterSecret[] {
  return secretLines(text).map((line) => parseLine(line, operation));
}

/** Splits a secret file into at least one line, without surrounding white space. */
export function secretLines(text: string): string[] {
  return text.trim().split(/\s*\n\s*/);
}

/** Returns whether replacing a secret file's text keeps its newest secret, as a rotation does. */
export function keepsNewestSecret({ before, after }: Record<"before" | "after", string>): boolean {
  return secretLines(after).includes(secretLines(before).at(-1)!);
}

function parseLine(line: string, operation: string): ClusterSecret {
  const bytes = Buffer.from(line);
  if (bytes.length < minBytes || bytes.length > maxBytes) {
    throw new WeirError(
      "ConfigInvalid",
      `${operation}: it has ${bytes.length} bytes of text, expected ${minBytes} to ${maxBytes}`,
    );
  }
  return createSecretKey(bytes);
}
