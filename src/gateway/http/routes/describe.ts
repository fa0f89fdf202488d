/** A helper for declaring routes. */
import type { FastifySchema } from "fastify";

/** Returns a function that builds route options for one section of the OpenAPI document. */
export function describeIn(tag: string) {
  return <S extends FastifySchema>(operationId: string, summary: string, schema: S) => ({
    schema: { operationId, summary, tags: [tag], ...schema } as S,
  });
}
