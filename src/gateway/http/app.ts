/** Builds the gateway's HTTP application: the REST API under `/api/v1`, and the dashboard. */
import type { Server } from "node:http";
import { parse } from "node:querystring";
import { fastify, type FastifyInstance, type FastifyReply, type FastifyRequest } from "fastify";
import { serializerCompiler, validatorCompiler } from "fastify-type-provider-zod";
import { WeirError } from "../../lib/errors.ts";
import type { Gateway } from "../context.ts";
import type { Api } from "./api.ts";
import { requireCaller } from "./auth.ts";
import { securityHeaders } from "./browser-policy.ts";
import { serveDashboard } from "./dashboard.ts";
import { serveMonitoring } from "./monitoring.ts";
import { serveOpenApi } from "./openapi.ts";
import { serveSignOn } from "./sign-on.ts";
import { decodeQueryValue } from "../../api/paths.ts";
import { sendProblem, sendThrown } from "./problem.ts";
import { processRoutes } from "./routes/processes.ts";
import { statsRoutes } from "./routes/stats.ts";
import { notificationRoutes } from "./routes/notifications.ts";
import { mountRoutes } from "./routes/mounts.ts";
import { policyRoutes } from "./routes/policies.ts";
import { dataJobRoutes } from "./routes/data-jobs.ts";
import { writebackRoutes } from "./routes/writeback.ts";
import { historyRoutes } from "./routes/history.ts";
import { lineageRoutes } from "./routes/lineage.ts";
import { recoveryRoutes } from "./routes/recovery.ts";
import { jobLogRoutes } from "./routes/job-logs.ts";
import { reproRoutes } from "./routes/repro.ts";
import { batchRoutes } from "./routes/batches.ts";
import { cacheRoutes } from "./routes/cache.ts";
import { clusterRoutes } from "./routes/cluster.ts";
import { downloadRoutes } from "./routes/downloads.ts";
import { fileRoutes } from "./routes/files.ts";
import { uploadRoutes } from "./routes/uploads.ts";
import { whoamiRoutes } from "./routes/whoami.ts";
import { trashRoutes } from "./routes/trash.ts";

const areas: readonly ((api: Api, gateway: Gateway) => void)[] = [
  // The routes appear in the OpenAPI document in this order.
  whoamiRoutes,
  fileRoutes,
  cacheRoutes,
  downloadRoutes,
  batchRoutes,
  uploadRoutes,
  statsRoutes,
  processRoutes,
  mountRoutes,
  notificationRoutes,
  policyRoutes,
  trashRoutes,
  dataJobRoutes,
  writebackRoutes,
  lineageRoutes,
  historyRoutes,
  recoveryRoutes,
  jobLogRoutes,
  reproRoutes,
  clusterRoutes,
];

/** Returns an application that answers the requests of `server`. */
export async function buildApp(gateway: Gateway, server: Server): Promise<FastifyInstance> {
  const onError = (error: unknown, _request: unknown, reply: FastifyReply) =>
    sendThrown(reply, error, gateway.logger);
  const app = fastify({
    serverFactory: (handler) => server.on("request", handler),
    frameworkErrors: onError,
    exposeHeadRoutes: false,
    routerOptions: {
      // Raise the default limit, because a URL path parameter can be a long job name.
      maxParamLength: 4096,
      querystringParser: (query) =>
        parse(query, "&", "=", { decodeURIComponent: decodeQueryValue }),
    },
  });
  app.setValidatorCompiler(validatorCompiler);
  app.setSerializerCompiler(serializerCompiler);
  app.setErrorHandler(onError);
  app.setNotFoundHandler(refuseUnknownRoute);
  app.addHook("onRequest", (_request, reply, done) => {
    reply.headers(securityHeaders);
    done();
  });
  serveMonitoring(app, gateway);
  await serveOpenApi(app);
  serveDashboard(app);
  serveSignOn(app, gateway);
  for (const addRoutes of areas) {
    // Register each group of routes as a separate Fastify plugin, so that its body parsers and
    // hooks do not affect the other groups.
    const plugin = (api: Api, _options: unknown, done: () => void) => {
      requireCaller(api, gateway);
      addRoutes(api, gateway);
      done();
    };
    await app.register(plugin, { prefix: "/api/v1" });
  }
  await app.ready();
  return app;
}

function refuseUnknownRoute(request: FastifyRequest, reply: FastifyReply): void {
  const { server } = request;
  const url = request.url.split("?", 1)[0]!;
  const operation = `Cannot ${request.method} "${url}"`;
  const allowed = server.supportedMethods.filter((method) => server.findRoute({ method, url }));
  if (allowed.length === 0 || allowed.includes(request.method)) {
    const reason = "there is no such route. Hint: /api/v1/openapi.json lists the routes";
    sendProblem(reply, new WeirError("NotFound", `${operation}: ${reason}`));
  } else {
    const error = new WeirError("NotSupported", `${operation}: expected ${allowed.join(" or ")}`);
    sendProblem(reply.header("allow", allowed.join(", ")), error, 405);
  }
}
