/** Generates `/api/v1/openapi.json` from the schemas that validate requests and responses. */
import swagger from "@fastify/swagger";
import type { FastifyInstance } from "fastify";
import { jsonSchemaTransform, jsonSchemaTransformObject } from "fastify-type-provider-zod";
import { packageVersion } from "../../lib/package.ts";
import { problemType } from "./problem.ts";
import { problemDetails } from "../../api/schemas/common.ts";

const content = { [problemType]: { schema: problemDetails } };
const failures = {
  "4xx": { description: "The request was refused", content },
  "5xx": { description: "The cluster could not serve the request", content },
};

/**
 * Serves the OpenAPI document. It covers only routes with a schema that are added after this call.
 */
export async function serveOpenApi(app: FastifyInstance): Promise<void> {
  await app.register(swagger, {
    openapi: {
      openapi: "3.1.0",
      info: { title: "Weir REST API", version: packageVersion() },
      components: { securitySchemes: { token: { type: "http", scheme: "bearer" } } },
      security: [{ token: [] }],
    },
    exposeHeadRoutes: true,
    transform: (route) => {
      const { schema = { hide: true } } = route as Partial<typeof route>;
      const response = { ...(schema.response as object), ...failures };
      return jsonSchemaTransform({ ...route, schema: { ...schema, response } });
    },
    transformObject: jsonSchemaTransformObject,
  });
  app.get("/api/v1/openapi.json", () => app.swagger());
}
