/** Serves the gateway's /metrics, /livez and /readyz, and measures all its HTTP requests. */
import type { FastifyInstance } from "fastify";
import { monitorPaths } from "../../metrics/monitor.ts";
import type { Gateway } from "../context.ts";

export function serveMonitoring(app: FastifyInstance, { monitor, observe }: Gateway): void {
  for (const url of monitorPaths) {
    app.route({
      method: ["GET", "HEAD"],
      url,
      handler: (request, reply) => void monitor.handle(request.raw, reply.hijack().raw),
    });
  }
  if (observe === undefined) return;
  app.addHook("onResponse", ({ method, routeOptions: { url: route } }, reply, done) => {
    // Do not count health probes and metric scrapes. They would dilute the error rate of real
    // requests.
    if (!monitorPaths.some((path) => path === route)) {
      observe({ method, route, status: reply.statusCode, durationMs: reply.elapsedTime });
    }
    done();
  });
}
