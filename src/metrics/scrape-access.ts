/**
 * Decides who may read /metrics. Scrapers use a static token instead of a user's token, because
 * metrics must stay available while no master can verify a token.
 */
import { createHash, timingSafeEqual } from "node:crypto";
import type { IncomingMessage } from "node:http";
import type { Config } from "../lib/config/config.ts";
import { toWeirError, WeirError } from "../lib/errors.ts";
import { readTextFile } from "../lib/user-text.ts";

const minTokenLength = 16;

export function isLoopback(host: string | undefined): boolean {
  return /^(localhost|::1|(::ffff:)?127(\.\d+){3})$/.test(host ?? "");
}

/** Reads `metrics.tokenFile`, if it is set. @throws WeirError `ConfigInvalid` */
export function readScrapeToken({ metrics: { tokenFile } }: Config): string | undefined {
  if (tokenFile === undefined) return undefined;
  const operation = `Cannot use metrics.tokenFile "${tokenFile}"`;
  let token: string;
  try {
    token = readTextFile(tokenFile, operation).trim();
  } catch (cause) {
    throw new WeirError("ConfigInvalid", toWeirError(cause, operation).message, { cause });
  }
  if (token.length >= minTokenLength) return token;
  throw new WeirError(
    "ConfigInvalid",
    `${operation}: expected at least ${minTokenLength} characters. Hint: openssl rand -hex 32`,
  );
}

/**
 * Returns whether a request may read the metrics. The token file is read each time, so replacing it
 * needs no restart.
 * @throws WeirError `ConfigInvalid`
 */
export function mayScrape(config: Config, { headers, socket }: IncomingMessage): boolean {
  const token = readScrapeToken(config);
  if (token === undefined) return config.security.insecure || isLoopback(socket.remoteAddress);
  const [, given = ""] = /^Bearer +(.*)$/i.exec(headers.authorization ?? "") ?? [];
  return timingSafeEqual(digestOf(given), digestOf(token));
}

function digestOf(text: string): Buffer {
  return createHash("sha256").update(text).digest();
}
