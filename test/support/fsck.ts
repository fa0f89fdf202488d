/** Runs fsck on a master's state at the end of a fault test. */
import { systemClock } from "../../src/lib/clock.ts";
import { hasCode, type WeirError } from "../../src/lib/errors.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { checkOffline } from "../../src/master/fsck/offline.ts";
import type { RpcClient } from "../../src/rpc/tcp/client.ts";
import type { Finding } from "../../src/rpc/protocol/fsck-items.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import type { Credentials } from "../../src/security/tls/credentials.ts";

/** Faults can legitimately lose data and leave orphaned replicas for a while. */
const byFaults: readonly Finding["check"][] = ["lost", "orphan"];
const maxFindings = 1000;

/** Returns the inconsistencies in a master's state. */
export async function damageIn(master: RpcClient, tolerated = byFaults): Promise<Finding[]> {
  const { signal } = new AbortController();
  const request = { rowsPerSecond: 0, limit: maxFindings };
  for await (const item of master.stream(masterApi.fsck, request, { signal })) {
    if (item.kind !== "end") continue;
    return without(tolerated, item.findings);
  }
  throw new Error("the check of a master ended before its end");
}

const answerMs = 2000;
/** Larger namespaces come from benchmarks and are not checked. */
const maxInodes = 200_000;

/** A master of a cluster that is about to end. */
export interface EndingMaster {
  readonly host: string;
  readonly port: number;
  readonly dataDir: string;
  readonly process: { readonly running: boolean; kill(): Promise<unknown> };
}

/**
 * Kills the masters and returns the inconsistencies in their state. Uses the first master that
 * completes an online check, or else the first readable disk. Warns on stderr if neither exists.
 */
export async function damageAtTheEnd(
  masters: readonly EndingMaster[],
  credentials: Credentials | undefined,
): Promise<Finding[]> {
  const killAll = () => Promise.all(masters.map(({ process }) => process.kill()));
  const running = masters.filter(({ process }) => process.running);
  const told = await damageOfRunning(running, credentials).finally(killAll);
  return told ?? (await damageOnDisk(masters)) ?? unchecked("no master has a state");
}

async function damageOfRunning(
  running: readonly EndingMaster[],
  credentials: Credentials | undefined,
): Promise<Finding[] | undefined> {
  if (running.length === 0) return undefined;
  const masters = running.map(({ host, port }) => ({ host, port }));
  const connection = new MasterConnection({
    masters,
    credentials,
    logger: silentLogger,
    clock: systemClock,
  });
  try {
    for (const master of connection.each) {
      const answer = await master
        .call(masterApi.status, { exact: false }, { deadlineMs: answerMs })
        .catch(() => undefined);
      if (answer === undefined || answer.appliedIndex === 0) continue;
      if (answer.inodes > maxInodes) return unchecked(`it has ${answer.inodes} inodes`);
      const damage = await damageIn(master).catch(unlessItEnds);
      if (damage !== undefined) return damage;
    }
    return undefined;
  } finally {
    connection.close();
  }
}

/**
 * Checks the first readable disk, since a test may have wiped or corrupted others.
 * @throws WeirError `Corrupt` if none is readable
 */
async function damageOnDisk(masters: readonly EndingMaster[]): Promise<Finding[] | undefined> {
  let ruin: WeirError | undefined;
  for (const { dataDir } of masters) {
    try {
      const end = await checkOffline(dataDir, { limit: maxFindings, onProgress: () => undefined });
      if (end.index > 0) return without(byFaults, end.findings);
    } catch (thrown) {
      if (hasCode(thrown, "Corrupt")) ruin = thrown;
      else if (!hasCode(thrown, "NotFound")) throw thrown;
    }
  }
  if (ruin !== undefined) throw ruin;
  return undefined;
}

function without(tolerated: readonly Finding["check"][], findings: readonly Finding[]): Finding[] {
  return findings.filter(({ check }) => !tolerated.includes(check));
}

function unchecked(why: string): Finding[] {
  process.stderr.write(`The state of a cluster was not checked at its end: ${why}\n`);
  return [];
}

/** Ignores errors from a master that is still shutting down. */
function unlessItEnds(thrown: unknown): undefined {
  if (hasCode(thrown, "Unavailable", "Cancelled")) return undefined;
  throw thrown;
}
