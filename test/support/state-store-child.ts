/** A process that applies entries to a metastore until killed, printing each durable index. */
import { writeSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { systemClock } from "../../src/lib/clock.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { openMetastore } from "../../src/master/metastore/level-store.ts";
import type { StateWriter } from "../../src/master/metastore/types.ts";

/** Applies entry `index`. Some keys are overwritten repeatedly and some are deleted later. */
export function applyNumbered(metastore: Pick<StateWriter, "put" | "delete">, index: number): void {
  metastore.put(`inode/${index}`, new Uint8Array(index % 300).fill(index));
  metastore.put(`hot/${index % 7}`, new Uint8Array(Buffer.from(String(index))));
  if (index > 50) metastore.delete(`inode/${index - 50}`);
}

async function main(directory: string): Promise<void> {
  const metastore = await openMetastore({
    directory,
    clock: systemClock,
    logger: silentLogger,
    flushIntervalMs: 2,
    flushBytes: 20_000,
  });
  let told = 0;
  for (let index = metastore.appliedIndex + 1; ; index++) {
    applyNumbered(metastore, index);
    metastore.applied(index, 1);
    if (index % 20 !== 0) continue;
    await new Promise((resolve) => setImmediate(resolve));
    if (metastore.flushedIndex > told) {
      told = metastore.flushedIndex;
      writeSync(1, `${told}\n`);
    }
  }
}

if (process.argv[1] === fileURLToPath(import.meta.url)) void main(process.argv[2]!);
