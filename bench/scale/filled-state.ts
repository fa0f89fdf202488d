/**
 * Fills a stopped master's metastore by applying create commands directly to the state machine. The
 * rows are the same as with real clients, and the journal resumes at the next index.
 */
import { join } from "node:path";
import { systemClock } from "../../src/lib/clock.ts";
import { WeirError } from "../../src/lib/errors.ts";
import { type InodeId, rootInodeId } from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { openJournal } from "../../src/journal/journal.ts";
import { applyEntry } from "../../src/master/state/machine.ts";
import { clockOf } from "../../src/master/state/core/queries.ts";
import { openMetastore } from "../../src/master/metastore/level-store.ts";
import type { Index, Term } from "../../src/raft/types.ts";
import type { Command } from "../../src/rpc/protocol/commands.ts";
import { createCommand, requestOf } from "../../test/master/state/machine-fixture.ts";

/** Matches the batching that real clients achieve. */
const commandsPerEntry = 128;

export interface Filling {
  /** Data directory of a master that has bootstrapped a single-member cluster. */
  readonly dataDir: string;
  readonly files: number;
  readonly filesPerDirectory: number;
  readonly nameOf: (file: number) => string;
}

/** Creates the files in directories under the root and returns those directories in order. */
export async function fillState(filling: Filling): Promise<InodeId[]> {
  const { dataDir, files, filesPerDirectory, nameOf } = filling;
  const shared = { clock: systemClock, logger: silentLogger };
  const metastore = await openMetastore({ ...shared, directory: join(dataDir, "state") });
  const term = metastore.flushedTerm;
  const apply = async (commands: readonly Command[]): Promise<(InodeId | undefined)[]> => {
    if (metastore.full) await metastore.flush();
    const index = metastore.appliedIndex + 1;
    const entry = { ...clockOf(metastore), requests: [requestOf(commands)] };
    const [results] = applyEntry(metastore, index, entry).results;
    metastore.applied(index, term);
    return results!.map((result) => {
      if (!result.ok) throw new WeirError("Internal", `Cannot create a file: ${result.detail}`);
      return result.status?.inode;
    });
  };
  // Do the leader's initial work, in case it was stopped before doing so.
  const listedAtIndex = metastore.appliedIndex;
  await apply([
    { kind: "loadPage", directory: rootInodeId, entries: [], listedAtIndex, last: true },
  ]);
  const make = (parent: InodeId, name: string, fileKind: "file" | "directory") =>
    createCommand(parent, name, { fileKind, writeType: "MUST_CACHE" });
  const directories: InodeId[] = [];
  for (let made = 0; made < files;) {
    const name = `d${String(directories.length)}`;
    const [directory] = await apply([make(rootInodeId, name, "directory")]);
    directories.push(directory!);
    const end = Math.min(files, made + filesPerDirectory);
    while (made < end) {
      const count = Math.min(commandsPerEntry, end - made);
      const first = made;
      await apply(
        Array.from({ length: count }, (_, i) => make(directory!, nameOf(first + i), "file")),
      );
      made += count;
      // Yield so that disk writes can progress.
      if (made % (50 * commandsPerEntry) < commandsPerEntry) await new Promise(setImmediate);
    }
  }
  const { index } = await metastore.flush();
  await metastore.close();
  const journal = await openJournal({
    ...shared,
    directory: join(dataDir, "journal"),
    segmentBytes: 64 * 1024 ** 2,
    reservedDiskBytes: 0,
  });
  await journal.reset(index as Index, term as Term);
  await journal.close();
  return directories;
}
