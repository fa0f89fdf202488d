/**
 * Builds a file reader from a fixed layout and a block client. It needs no masters, and shares no
 * storage by default.
 */
import type { BlockClient } from "../../src/blocks/types.ts";
import { ReplicaChoice } from "../../src/client/read/replica-choice.ts";
import { FileReader, type ReadSources } from "../../src/client/files/file-reader.ts";
import { LocatedPages } from "../../src/client/read/located-pages.ts";
import { Owners, type OwnersOptions } from "../../src/client/read/owners.ts";
import { ReadBudget } from "../../src/client/read/read-budget.ts";
import { MountCounters } from "../../src/rpc/mount-counters.ts";
import { seededRandom, systemClock } from "../../src/lib/clock.ts";
import type { InodeId, MountId, WorkerId, WriteId } from "../../src/lib/ids.ts";
import { Placement } from "../../src/rpc/placement.ts";
import type { FileLayout } from "../../src/rpc/protocol/types/layouts.ts";
import type { FileStatus } from "../../src/rpc/protocol/namespace.ts";
import { FetchQueue } from "../../src/client/prefetch/queue.ts";
import { Transfers } from "../../src/client/read/transfers.ts";

export const writeId = 100 as WriteId;

/** Returns the layout of a persisted file with one write id, fully cached on `locations`. */
export function layoutInStore(file: {
  readonly size: number;
  readonly blockSizeBytes: number;
  readonly fingerprint: string;
  readonly locations?: readonly WorkerId[];
}): FileLayout {
  const { size, blockSizeBytes, fingerprint, locations = [] } = file;
  const blocks = Array.from({ length: Math.ceil(size / blockSizeBytes) }, (_, i) => i);
  return {
    status: { inode: 1 as InodeId, size, version: 1 } as FileStatus,
    blockSizeBytes,
    segments: blocks.map((blockIndex) => {
      const fileOffset = blockIndex * blockSizeBytes;
      const length = Math.min(blockSizeBytes, size - fileOffset);
      const block = { writeId, blockIndex, offset: 0, length };
      return { fileOffset, length, block, locations: [...locations] };
    }),
    ufs: { mountId: 1 as MountId, path: "file", fingerprint, writeId },
  };
}

const nothingShared = {
  sharing: { prove: () => Promise.resolve(undefined), isProven: () => false, proven: [] },
};

export function readerOf(
  layout: FileLayout,
  blocks: Pick<BlockClient, "read">,
  live: readonly WorkerId[],
  others: { readonly [Key in keyof ReadSources]?: object } = {},
): FileReader {
  const infos = live.map((id) => {
    return { id, uuid: `${id}`, state: "live", address: "localhost:1", tiers: [] } as const;
  });
  const workers = {
    refreshIfOld: () => Promise.resolve(),
    liveNow: () => infos,
    get: (id: WorkerId) => infos.find((each) => each.id === id),
    placement: new Placement(infos),
    refresh: () => Promise.resolve(),
  };
  const replicas = new ReplicaChoice({
    clock: systemClock,
    random: seededRandom(1),
    distance: () => 2,
    distrusts: () => false,
  });
  const { sharing } = { ...nothingShared, ...others.local };
  const sources = {
    layouts: { cached: () => layout, fetch: () => Promise.resolve(layout) },
    local: nothingShared,
    sharing,
    pages: new LocatedPages(systemClock),
    workers,
    owners: new Owners({ workers, sharing, replicas } as unknown as OwnersOptions),
    blocks,
    budget: new ReadBudget(),
    byMount: new MountCounters(),
    readBytes: { local: 0, remote: 0 },
    replicas,
    clock: systemClock,
    operationTimeoutMs: 10_000,
    recoveryWaitMs: 10_000,
    ...others,
  };
  const transfers = new Transfers(sources as never);
  const queue = new FetchQueue({ ...sources, transfers } as never);
  queue.want = () => Promise.resolve(false);
  return new FileReader({ transfers, queue, ...sources } as unknown as ReadSources, layout.status);
}
