/** Serves the dashboard's static files. They hold no cluster data, so they need no token. */
import { createHash } from "node:crypto";
import { readFile } from "node:fs/promises";
import { extname, join } from "node:path";
import type { FastifyInstance } from "fastify";
import { contentType } from "mime-types";
import { packageRoot } from "../../lib/package.ts";
import { dashboardPolicy } from "./browser-policy.ts";

const directory = join(packageRoot, "dist/programs/dashboard");
const plainName = /^[\w-]+(\.[\w-]+)+$/;

export function serveDashboard(app: FastifyInstance): void {
  app.route<{ Params: { name?: string } }>({
    method: ["GET", "HEAD"],
    url: "/:name?",
    handler: async ({ params: { name = "index.html" }, headers }, reply) => {
      const content = plainName.test(name)
        ? await readFile(join(directory, name)).catch(() => undefined)
        : undefined;
      if (content === undefined) {
        reply.callNotFound();
        return reply;
      }
      const etag = `"${createHash("sha256").update(content).digest("base64url")}"`;
      reply.headers({
        etag,
        "cache-control": "no-cache",
        "content-security-policy": dashboardPolicy,
      });
      if (headers["if-none-match"] === etag) return reply.code(304).send();
      return reply.type(contentType(extname(name)) || "application/octet-stream").send(content);
    },
  });
}
