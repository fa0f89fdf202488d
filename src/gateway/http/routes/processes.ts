/** Routes that list and inspect processes. They work without a quorum. */
import * as z from "zod";
import { processOf } from "../../../api/cluster.ts";
import type { Api } from "../api.ts";
import {
  auditQuery,
  auditTail,
  logLevelSetting,
  logPage,
  logQuery,
  processConfig,
  processInfo,
  processList,
  processParams as params,
} from "../../../api/schemas/processes.ts";

function described<Schema>(operationId: string, summary: string, schema: Schema) {
  return {
    config: { health: true },
    schema: { operationId, summary, tags: ["processes"], ...schema },
  };
}

export function processRoutes(api: Api): void {
  api.get(
    "/processes",
    described("listProcesses", "List the masters, workers, gateways and FUSE mounts", {
      response: { 200: processList },
    }),
    async ({ client }) => ({ processes: (await client.processes.list()).map(processOf) }),
  );

  api.get(
    "/processes/:id",
    described("getProcess", "Get a process's version, uptime, clock and disks", {
      params,
      response: { 200: processInfo },
    }),
    async ({ client, params: { id } }) => {
      const info = await client.processes.info(id);
      return { ...info, disks: [...info.disks] };
    },
  );

  api.get(
    "/processes/:id/config",
    described("getProcessConfig", "Get a process's effective configuration, without secrets", {
      params,
      response: { 200: processConfig },
    }),
    async ({ client, params: { id } }) => ({ settings: await client.processes.config(id) }),
  );

  api.get(
    "/processes/:id/logs",
    described("getProcessLogs", "Read a process's recent log", {
      params,
      querystring: logQuery,
      response: { 200: logPage },
    }),
    ({ client, params: { id }, query }) => client.processes.logs(id, query),
  );

  api.put(
    "/processes/:id/log-level",
    described("setLogLevel", "Change a process's log level until it restarts", {
      params,
      body: logLevelSetting,
      response: { 200: logLevelSetting },
    }),
    async ({ client, params: { id }, body }) => {
      await client.processes.setLogLevel(id, body.level);
      return body;
    },
  );

  api.get(
    "/processes/:id/metrics",
    described("getProcessMetrics", "Get a process's metrics in Prometheus's text format", {
      params,
      produces: ["text/plain"],
      response: { 200: z.string() },
    }),
    ({ client, params: { id } }) => client.processes.metrics(id),
  );

  api.get(
    "/audit",
    described("getAuditTail", "Read the newest audit records", {
      querystring: auditQuery,
      response: { 200: auditTail },
    }),
    ({ client, query }) => client.processes.audit(query),
  );
}
