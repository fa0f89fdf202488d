/** RPC method definitions: a name plus request and response schemas, shared by both ends. */
import { type Schema, struct, text } from "../../lib/codec/schema.ts";
import { formatNeededBy } from "../../lib/codec/additions.ts";
import { oldestFormatVersion } from "../../lib/codec/format-version.ts";

/** A method with a single response. */
export interface Method<Request, Response> {
  readonly name: string;
  readonly request: Schema<Request>;
  readonly response: Schema<Response>;
  /** Both sides must have this format. A build of an earlier one neither makes nor serves the call. */
  readonly since?: number;
}

/** A method that streams items until either side ends the call. */
export interface StreamMethod<Request, Item> {
  readonly name: string;
  readonly request: Schema<Request>;
  readonly item: Schema<Item>;
}

export function method<Request, Response>(
  name: string,
  request: Schema<Request>,
  response: Schema<Response>,
): Method<Request, Response> {
  return { name, request, response };
}

export function streamMethod<Request, Item>(
  name: string,
  request: Schema<Request>,
  item: Schema<Item>,
): StreamMethod<Request, Item> {
  return { name, request, item };
}

/**
 * Returns the name under which a request is sent. If the request uses an addition of a newer format,
 * the name carries that format, as in `mutate@18`. An older server then refuses the call. It would
 * otherwise ignore the new fields, and do something that the caller did not ask for. Unless the
 * server is known to have this build's oldest format, every name carries at least that.
 */
export function wireNameOf<Request>(
  { name, request: schema, since = 0 }: Omit<Method<Request, unknown>, "response">,
  request: Request,
  isServerKnown: boolean,
): string {
  const needed = Math.max(since, formatNeededBy(schema, request));
  if (needed > oldestFormatVersion) return `${name}@${needed}`;
  return isServerKnown ? name : `${name}@${oldestFormatVersion}`;
}

/** Reverses `wireNameOf`. Returns undefined for a plain name. */
export function parseWireName(wireName: string): { name: string; format: number } | undefined {
  const [, name, format] = /^(\w+)@(\d{1,3})$/.exec(wireName) ?? [];
  return name === undefined ? undefined : { name, format: Number(format) };
}

/**
 * Authenticates with a user's token. It must be the first call on a connection without a client
 * certificate, and can be repeated later to switch to a newer token.
 */
export const authenticate = method("authenticate", struct({ token: text }), struct({}));
