/** RPC method definitions: a name plus request and response schemas, shared by both ends. */
import { type Schema, struct, text } from "../../lib/codec/schema.ts";

/** A method with a single response. */
export interface Method<Request, Response> {
  readonly name: string;
  readonly request: Schema<Request>;
  readonly response: Schema<Response>;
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
 * Authenticates with a user's token. It must be the first call on a connection without a client
 * certificate, and can be repeated later to switch to a newer token.
 */
export const authenticate = method("authenticate", struct({ token: text }), struct({}));
