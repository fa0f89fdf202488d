/** Attempts to read what an admin's job has printed. */
import { WeirClient } from "../../../../src/client/client.ts";
import { watchStart } from "../../../../src/client/lineage/logs/job-logs.ts";
import { WeirError } from "../../../../src/lib/errors.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { masterApi } from "../../../../src/rpc/protocol/master-api.ts";
import { servingChild, startGateway } from "../../../support/gateway.ts";
import { shellJob } from "../../../support/shell-job.ts";
import type { Attack, Scene } from "../attack.ts";

/** Runs the victim's job under a watch whose id the intruder knows. */
async function victimOf({ admin, name: watch }: Scene) {
  const job = shellJob("echo secret >&2");
  const lineage = await admin.lineages.record({ inputs: [], outputs: [`/${watch}`], job });
  const { epoch, logPath } = (await admin.lineages.run(lineage, undefined, { id: watch }))
    .attempts[0]!;
  return { lineage, epoch, offset: 0, watch, logPath: logPath! };
}

/** Returns an attack through a client, which fails if Weir refuses it. */
function through(
  act: (client: WeirClient, victim: Awaited<ReturnType<typeof victimOf>>) => Promise<boolean>,
): Attack["run"] {
  return async (scene) => {
    const [victim, { config }] = [await victimOf(scene), scene.intruder];
    let client: WeirClient | undefined;
    try {
      client = await WeirClient.connect({ config, logger: silentLogger, name: "x" });
      return await act(client, victim);
    } catch (error) {
      if (error instanceof WeirError) return false;
      throw error;
    } finally {
      await client?.close();
    }
  };
}

export const attacks: Attack[] = [
  {
    goal: "read the log of another user's job",
    run: through(
      async ({ jobLogs }, victim) => (await jobLogs.page(victim, victim)).entries.length > 0,
    ),
  },
  {
    goal: "list the attempts of another user's watch",
    run: through(async ({ masters }, { watch }) => {
      const request = { watch, after: watchStart.position, limit: 1 };
      const limits = { deadlineMs: 1000, idempotent: true };
      return (await masters.call(masterApi.watchedAttempts, request, limits)).attempts.length > 0;
    }),
  },
  {
    goal: "reach a job's log through its path in the UFS",
    isAlwaysRefused: true,
    run: through((client, { logPath }) => client.exists(`/${logPath}`)),
  },
  {
    goal: "read the output of another user's job through REST",
    async run(scene) {
      const { lineage, epoch, watch } = await victimOf(scene);
      const token = scene.intruder.config.security.token ?? "";
      const gateway = await startGateway(scene.cluster, {
        name: `gateway-${scene.name}`,
        adminToken: "",
        environment: { WEIR_GATEWAY_MIN_PROCESSES: "2" },
      });
      try {
        // The concurrent requests then reach both processes.
        await servingChild(gateway.process, 1);
        const routes = [
          `jobs/${lineage}/attempts`,
          `jobs/${lineage}/logs?attempt=${epoch}`,
          `output?watch=${watch}`,
          `output?watch=${watch}&after=0.0.0_${lineage}.${epoch}.0`,
        ];
        const answers = routes.map(async (route) =>
          (await gateway.fetch(`/api/v1/lineage/${route}`, { token })).text(),
        );
        const leaks = (await Promise.all(answers)).map((text) => /secret|"worker"/.test(text));
        // Every route must leak without security, which shows that each request is valid.
        return scene.cluster.config.security.insecure
          ? !leaks.includes(false)
          : leaks.includes(true);
      } finally {
        await gateway.stop();
      }
    },
  },
];
