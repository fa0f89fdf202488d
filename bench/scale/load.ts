/** The clients of `scale`: they speak the RPC alone, and make files in batches. */
import { type InodeId, rootInodeId } from "../../src/lib/ids.ts";
import type { ClientCommand } from "../../src/rpc/protocol/client-commands.ts";
import { unwrap } from "../../src/rpc/protocol/command-result.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import { createCommand, TestSession } from "../../test/integration/support/master-cluster.ts";
import { eventually } from "../../test/support/eventually.ts";

export const batchSize = 64;
/** Batches that are in flight. */
export const lanes = 16;
export const filesPerDirectory = 1000;
/** Until a master with all files serves: so long a client waits for it. */
export const startMs = 600_000;
/** Of what is made by the million: no store is to get it. */
const writeType = "MUST_CACHE";

/**
 * Creates until they are told to end, in directories as narrow as the others: in a single one a load of minutes would be other work
 * than one of seconds.
 */
export async function loadUntil(session: TestSession, end: { until: boolean }): Promise<number> {
  const top = await directory(session, `load${String(performance.now())}`);
  let [directories, made] = [0, 0];
  const lane = async () => {
    while (!end.until) {
      const making = createCommand(top, nameOf(directories++), "directory");
      const { results } = await session.send([{ ...making, writeType } as ClientCommand], startMs);
      const parent = unwrap(results[0]!, "Cannot make a directory").status!.inode;
      for (let from = 0; from < filesPerDirectory && !end.until; from += batchSize) {
        made += batchSize;
        const names = Array.from({ length: batchSize }, (_, i) => nameOf(from + i));
        await session.send(
          names.map((name) => create(parent, name)),
          startMs,
        );
      }
    }
  };
  await Promise.all(Array.from({ length: lanes }, lane));
  return made;
}

export function keep(session: TestSession): NodeJS.Timeout {
  return setInterval(() => {
    session.connection
      .call(
        masterApi.keepSession,
        { session: session.id },
        { deadlineMs: 30_000, idempotent: true },
      )
      // While no master runs; each create keeps the session too.
      .catch(() => undefined);
  }, 5000);
}

export async function directory(session: TestSession, name: string): Promise<InodeId> {
  return eventually(`"${name}" to be made`, async () => {
    return (await session.create(rootInodeId, name, "directory")).status!.inode;
  });
}

export function create(parent: InodeId, name: string): ClientCommand {
  return { ...createCommand(parent, name), writeType } as ClientCommand;
}

/** Of twelve characters, as names of people's files are on average. */
export function nameOf(file: number): string {
  return `file${String(file).padStart(8, "0")}`;
}
