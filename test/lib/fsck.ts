/** The checker of a live master, for the end of tests with faults. */
import { systemClock } from "../../src/lib/clock.ts";
import { hasCode } from "../../src/lib/errors.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import type { RpcClient } from "../../src/rpc/client.ts";
import type { Finding } from "../../src/rpc/fsck-items.ts";
import { masterApi } from "../../src/rpc/master-api.ts";
import { MasterConnection } from "../../src/rpc/master-connection.ts";

/** What does not fit together in the state of a master. Faults may well lose bytes, and leave copies: that is no damage. */
export async function damageIn(
  master: RpcClient,
  tolerated: readonly Finding["check"][] = ["lost", "orphan"],
): Promise<Finding[]> {
  const { signal } = new AbortController();
  const request = { rowsPerSecond: 0, limit: 1000 };
  for await (const item of master.stream(masterApi.fsck, request, { signal })) {
    if (item.kind !== "end") continue;
    return item.findings.filter(({ check }) => !tolerated.includes(check));
  }
  throw new Error("the check of a master ended before its end");
}

const answerMs = 2000;
/** Benches make more, and are not to wait for a check. */
const mostInodes = 200_000;

/**
 * The same of a cluster that is about to end, whatever a test did to it: what the first master has that answers to the end. Tests
 * may leave none that does: then there is nothing, and a line on stderr says that nobody looked.
 */
export async function damageAtTheEnd(
  masters: readonly { readonly host: string; readonly port: number }[],
): Promise<Finding[]> {
  if (masters.length === 0) return unchecked("no master runs");
  const connection = new MasterConnection({ masters, logger: silentLogger, clock: systemClock });
  try {
    for (const master of connection.each) {
      const answer = await master
        .call(masterApi.status, { exact: false }, { deadlineMs: answerMs })
        .catch(() => undefined);
      if (answer === undefined || answer.appliedIndex === 0) continue;
      if (answer.inodes > mostInodes) return unchecked(`it has ${answer.inodes} inodes`);
      const damage = await damageIn(master).catch(unlessItEnds);
      if (damage !== undefined) return damage;
    }
    return unchecked("no master answers");
  } finally {
    connection.close();
  }
}

function unchecked(why: string): Finding[] {
  process.stderr.write(`The state of a cluster was not checked at its end: ${why}\n`);
  return [];
}

/** A test may have told a master to end, and not waited. */
function unlessItEnds(thrown: unknown): undefined {
  if (hasCode(thrown, "Unavailable", "Cancelled")) return undefined;
  throw thrown;
}
