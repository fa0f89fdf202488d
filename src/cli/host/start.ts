/** Starts a joined host's processes, and waits until they serve. */
import { WeirError } from "../../lib/errors.ts";
import { makePrivateDirectory } from "../../lib/os/private-files.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil } from "../../lib/retry/retry.ts";
import { durationText } from "../../lib/units.ts";
import { renewExpired } from "./agent.ts";
import { processesOf, requireRecord, updateRecord } from "./layout.ts";
import { settleMaster, type Starting } from "./membership.ts";

const readyTimeoutMs = 120_000;

/**
 * After a failure, a new host is stopped again. Any other keeps running and retrying: it may just be
 * the first to return after an outage, and the cluster may need its master's vote.
 * @throws WeirError with the error of the process that has failed
 */
export async function startHost(starting: Starting): Promise<void> {
  const { files, runner, signal } = starting;
  const { layout } = files;
  const record = requireRecord(layout);
  await renewExpired(files, record);
  const tierDirs = files.config.worker.tiers.flatMap(({ directories }) => directories);
  if (record.roles.includes("worker") && !record.usesSystemd && tierDirs.includes(layout.memory)) {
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
    const { roles, isVoter, hasStarted } = requireRecord(layout);
    const isNeeded = roles.includes("master") ? isVoter : hasStarted;
    if (isNeeded !== true) await runner.stop();
    throw error;
  }
}
