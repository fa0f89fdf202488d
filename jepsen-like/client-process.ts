/** One client of a run, as a process of its own: runs its workload against the cluster. */
import { Session } from "../src/client/session/session.ts";
import { systemClock } from "../src/lib/clock.ts";
import { silentLogger } from "../src/lib/logger.ts";
import { MasterConnection } from "../src/rpc/leader-discovery/master-connection.ts";
import { clientStart } from "./client-start.ts";
import { type MastersWorkloadName, mastersWorkloads } from "./masters-workloads.ts";
import { loadCredentials } from "../src/security/tls/credentials.ts";

/** Half of the clients wait out faults. The others time out, producing unknown outcomes. */
const timeoutMs = { patient: 10_000, hasty: 500 };

const start = clientStart();
const { client, config, workload } = start;
const masters = new MasterConnection({
  credentials: loadCredentials(config, "admin"),
  masters: config.masters.map(({ host, rpcPort }) => ({ host, port: rpcPort })),
  logger: silentLogger,
  clock: systemClock,
  reader: client,
});
const session = new Session({
  masters,
  clock: systemClock,
  logger: silentLogger,
  clientName: `jepsen-${client}`,
  operationTimeoutMs: client % 2 === 0 ? timeoutMs.patient : timeoutMs.hasty,
});
await mastersWorkloads[workload as MastersWorkloadName].run({ ...start, session, masters });
await session.close();
masters.close();
