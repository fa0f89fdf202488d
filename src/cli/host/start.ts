/** Starts a joined host's processes, and waits until they serve. */
import { hasCode, WeirError } from "../../lib/errors.ts";
import { makePrivateDirectory } from "../../lib/os/private-files.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil } from "../../lib/retry/retry.ts";
import { durationText } from "../../lib/units.ts";
import { credentialsError } from "../../security/tls/credentials.ts";
import { renewExpired } from "./agent.ts";
import type { HostFiles } from "./files.ts";
import { type HostRecord, processesOf, requireRecord, updateRecord } from "./layout.ts";
import { masterHasData, settleMaster, type Starting } from "./membership.ts";
import { requireOwnAddress } from "./options.ts";

const readyTimeoutMs = 120_000;

/**
 * After a failure, a new host is stopped again. Any other keeps running and retrying: it may just be
 * the first to return after an outage, and the cluster may need its master's vote. The exception
 * is a master that was removed.
 * @throws WeirError with the error of the process that has failed
 */
export async function startHost(starting: Starting): Promise<void> {
  const { files, runner, signal } = starting;
  const { layout } = files;
  const record = requireRecord(layout);
  await renewExpired(files, record);
  for (const role of record.roles) {
    const problem = credentialsError({ certsDir: layout.certs }, record.clusterName, role);
    if (problem === undefined) continue;
    const reason = problem.replace(
      /\. Hint: replace it .*/,
      ". Hint: run weir join with a new token",
    );
    throw new WeirError("Unauthenticated", reason);
  }
  const tierDirs = files.config.worker.tiers.flatMap(({ directories }) => directories);
  if (
    record.roles.includes("worker") &&
    !record.usesSystemd &&
    tierDirs.includes(record.memoryDir)
  ) {
    makePrivateDirectory(layout.memory);
  }
  await runner.start();
  try {
    if (record.roles.includes("master")) await settleMaster(starting);
    for (const role of processesOf(record)) {
      const limits = { signal, timeoutMs: readyTimeoutMs };
      if (await pollUntil(policies.poll, limits, () => runner.isReady(role))) continue;
      throw new WeirError(
        "Unavailable",
        `Cannot start the ${role}: it was not ready within ${durationText(readyTimeoutMs)}. ` +
          `Hint: check that a majority of the masters runs. Log: ${runner.logOf(role)}`,
      );
    }
    updateRecord(layout, { hasStarted: true });
  } catch (error) {
    const hasData = record.roles.includes("master") ? await masterHasData(files) : undefined;
    if ((hasData ?? record.hasStarted) && !hasCode(error, "WrongCluster")) {
      starting.onEvent("The host's processes keep trying, until weir host stop");
    } else await runner.stop();
    await requireUnmoved(files, record);
    throw error;
  }
}

/** Explains the failure of a host whose servers cannot listen because its address has changed. */
async function requireUnmoved({ layout, config }: HostFiles, record: HostRecord): Promise<void> {
  const { name, address } = record;
  if (processesOf(record).every((role) => role === "mount")) return;
  await requireOwnAddress(address).catch((cause: unknown) => {
    const other = config.masters.find((each) => each.name !== name);
    const master = other ? `${other.host}:${other.rpcPort}` : `NEW_ADDRESS:${record.rpcPort}`;
    const dir = layout.isSystem ? "" : ` --dir ${layout.home}`;
    throw new WeirError(
      "ConfigInvalid",
      `Cannot start host "${name}": it no longer has the address ${address}. ` +
        `Hint: run weir join ${master} --host NEW_ADDRESS${dir}`,
      { cause },
    );
  });
}
