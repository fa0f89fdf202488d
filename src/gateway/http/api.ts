/** What a route module works with: the typed router, and the caller of each request. */
import type { IncomingMessage, Server, ServerResponse } from "node:http";
import type { FastifyBaseLogger, FastifyInstance } from "fastify";
import type { ZodTypeProvider } from "fastify-type-provider-zod";
import type { WeirClient } from "../../client/client.ts";
import type { Principal } from "../../security/principal.ts";

/**
 * The router for `/api/v1`; URLs are relative to that prefix. Requests are authenticated before a
 * handler runs. A thrown WeirError becomes a problem document, so a route's schema lists only its
 * successful responses, with `operationId`, `summary` and `tags`.
 */
export type Api = FastifyInstance<
  Server,
  IncomingMessage,
  ServerResponse,
  FastifyBaseLogger,
  ZodTypeProvider
>;

declare module "fastify" {
  interface FastifyRequest {
    /** Acts with the caller's token. It is valid until the handler's promise settles. */
    client: WeirClient;
    /** The caller. Leave authorization to the masters wherever they are involved. */
    user: Exclude<Principal, { kind: "certificate" }>;
    /** The verified token; empty with `security.insecure`. */
    token: string;
  }

  interface FastifyContextConfig {
    /** Serve the route without a quorum too. Its handler must then use short timeouts. */
    health?: boolean;
    /** Take the token from the form field `token` instead of the Authorization header. */
    tokenInForm?: boolean;
  }
}
