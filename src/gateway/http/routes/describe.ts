/** Helpers for declaring routes and describing their results. */
import type { FastifySchema } from "fastify";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";

/** Returns a function that builds route options for one section of the OpenAPI document. */
export function describeIn(tag: string) {
  return <S extends FastifySchema>(operationId: string, summary: string, schema: S) => ({
    schema: { operationId, summary, tags: [tag], ...schema } as S,
  });
}

export function epochMsOf({ sec, nsec }: Timestamp): number {
  return sec * 1000 + Math.floor(nsec / 1e6);
}
