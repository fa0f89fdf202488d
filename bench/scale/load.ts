/** Clients for `scale`, which create files in batches over raw RPC. */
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
/** How long a client waits for a fully populated master to start. */
export const startMs = 600_000;
/** Keeps the millions of files out of the UFS. */
const writeType = "MUST_CACHE";

/**
 * Creates files until stopped. Directory size is fixed, so that the cost per create does not depend
 * on the duration.
 */
export async function loadUntil(session: TestSession, end: { until: boolean }): Promise<number> {
  const top = await directory(session, `load${String(performance.now())}`);
  let [directories, made] = [0, 0];
  const lane = async () => {
    while (!end.until) {
      const making = createCommand(top, nameOf(directories++), "directory");
      const { results } = await session.send([{ ...making, writeType } as ClientCommand], startMs);
      const parent = unwrap(results[0]!, "Cannot create a directory").status!.inode;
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
      // This fails while no master runs. Creates also keep the session alive.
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

/** Returns a name of twelve characters, a typical length. */
export function nameOf(file: number): string {
  return `file${String(file).padStart(8, "0")}`;
}
