/** Reports errors as `application/problem+json` (RFC 9457) with Weir's error code. */
import { STATUS_CODES } from "node:http";
import type { FastifyError, FastifyReply, FastifyRequest } from "fastify";
import { httpStatusOf, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { TooManyRequests } from "../admission.ts";
import { securityHeaders } from "./browser-policy.ts";
import { toApiMessage, fromApiPath } from "../../api/paths.ts";
import type { ProblemDetails } from "../../api/schemas/common.ts";
import { atPath } from "../../lib/error-paths.ts";

export const problemType = "application/problem+json";

export function problemOf(
  { code, message, outcome }: WeirError,
  status = httpStatusOf[code],
): ProblemDetails {
  return {
    title: STATUS_CODES[status] ?? code,
    status,
    code,
    detail: toApiMessage(message),
    outcome,
  };
}

export function sendProblem(
  reply: FastifyReply,
  error: WeirError,
  status = httpStatusOf[error.code],
): void {
  if (status === 401) reply.header("www-authenticate", 'Bearer realm="weir"');
  if (status === 429 || status === 503) reply.header("retry-after", "1");
  reply.code(status).headers(securityHeaders).type(problemType);
  reply.send(Buffer.from(JSON.stringify(problemOf(atPath(error, pathOf(reply.request)), status))));
}

/** Returns the path that a request is about. The request may not have been validated. */
function pathOf({ query, body }: FastifyRequest): string | undefined {
  const given = [query, body] as ({ path?: unknown } | null | undefined)[];
  const path = given.map((each) => each?.path).find((each) => typeof each === "string");
  return path?.startsWith("/") === true ? fromApiPath(path) : undefined;
}

/** Responds to anything that a route or the framework throws. */
export function sendThrown(reply: FastifyReply, thrown: unknown, logger: Logger): void {
  if (reply.raw.destroyed) return;
  const { statusCode = 500, message } = thrown as FastifyError;
  if (statusCode < 500) {
    const code = statusCode === 413 ? "TooLarge" : "InvalidArgument";
    sendProblem(reply, new WeirError(code, `Cannot accept the request: ${message}`), statusCode);
    return;
  }
  const unexpected = "Cannot serve the request: see the gateway's log";
  const error =
    thrown instanceof WeirError
      ? thrown
      : new WeirError("Internal", unexpected, { outcome: "unknown" });
  if (httpStatusOf[error.code] === 500) {
    const { method, routeOptions } = reply.request;
    logger.error({ err: thrown, method, route: routeOptions.url }, "request failed");
  }
  sendProblem(reply, error, error instanceof TooManyRequests ? 429 : undefined);
}
