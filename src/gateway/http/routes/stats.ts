/** Routes for cluster-wide statistics and for Prometheus's service discovery. */
import { clusterStats } from "../../../client/monitoring/stats.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { Gateway } from "../../context.ts";
import type { Api } from "../api.ts";
import { scrapeTargets } from "../../../api/schemas/processes.ts";
import { clusterStats as statsResponse, statsQuery } from "../../../api/schemas/stats.ts";

export function statsRoutes(api: Api, { config, shared }: Gateway): void {
  api.get(
    "/stats",
    {
      schema: {
        operationId: "getStats",
        summary: "Get the throughput and cache hit rate of the last five minutes",
        tags: ["cluster"],
        querystring: statsQuery,
        response: { 200: statsResponse },
      },
    },
    ({ client, query }) => clusterStats(client.masters, query),
  );

  /**
   * Remember each process's last metrics URL. A dead master no longer reports one, but must remain
   * a scrape target so that Prometheus can alert on it.
   */
  const urls = shared.metricsUrls;
  api.get(
    "/prometheus/targets",
    {
      config: { health: true },
      schema: {
        operationId: "listScrapeTargets",
        summary: "List the scrape targets for Prometheus's http_sd_configs",
        tags: ["processes"],
        response: { 200: scrapeTargets },
      },
    },
    async ({ client }) => {
      const processes = await client.processes.list();
      // If no master responds, fail the request. Prometheus then keeps its previous targets,
      // whereas an empty list would remove them all.
      if (!processes.some(({ isUp }) => isUp)) {
        throw new WeirError("Unavailable", "Cannot list the scrape targets: no master responds");
      }
      return processes.flatMap(({ id, kind, metricsUrl }) => {
        if (metricsUrl !== undefined) urls.set(id, metricsUrl);
        const url = urls.get(id);
        if (url === undefined) return [];
        const { host, protocol } = new URL(url);
        const labels = { cluster: config.clusterName, job: `weir-${kind}`, instance: id };
        return [{ targets: [host], labels: { __scheme__: protocol.slice(0, -1), ...labels } }];
      });
    },
  );
}
