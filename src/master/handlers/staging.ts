/**
 * Spills an unnamed file or an uncommitted append to the UFS at its writer's request. Neither can be
 * written back yet, so this is the only way to make it durable if no disk tier accepts its data.
 */
import { waitAtMost } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import type { LayoutBuilder } from "../reads/layouts.ts";
import { inodeOf, isMemoryOnlyFile } from "../state/core/queries.ts";
import { blockFileInodeOf, blockFileOf, liveHoldersOf } from "../state/core/block-file-queries.ts";
import { confirmedLeader, type MasterParts } from "./context.ts";
import { isKnownOwner } from "./access/session-owners.ts";

const uploadsAtOnce = 4;
/** A request is answered after this time, while its uploads continue. */
const maxWaitMs = 1000;

export function serveStaging(server: RpcServer, parts: MasterParts): void {
  server.handle(masterApi.stageUnnamed, async ({ inode }, { signal, principal }) => {
    const { layouts, staging } = await confirmedLeader(parts, signal);
    const file = inodeOf(parts.metastore, inode);
    const operation = `Cannot sync inode ${inode}`;
    if (!file?.unpublished || !isKnownOwner(parts, principal, file.unpublished.session)) {
      throw new WeirError("LeaseLost", `${operation}: it is not an unnamed file of this client`);
    }
    if (isMemoryOnlyFile(file)) {
      throw new WeirError("InvalidArgument", `${operation}: MUST_CACHE files never spill`);
    }
    const writeIds = await nextUnstaged(layouts, inode);
    const uploads = writeIds.map((writeId) => staging.upload({ inode, writeId }));
    await waitAtMost(maxWaitMs, Promise.all(uploads), parts.clock);
    const isDone = (await nextUnstaged(layouts, inode)).length === 0;
    return { isDone, error: staging.errorOf(file.mountId) };
  });

  server.handle(masterApi.stageSealed, async ({ inode }, { signal, principal }) => {
    const { staging } = await confirmedLeader(parts, signal);
    const { metastore } = parts;
    const file = inodeOf(metastore, inode);
    const operation = `Cannot sync inode ${inode}`;
    if (!file?.lease?.sealedOn || !isKnownOwner(parts, principal, file.lease.session)) {
      throw new WeirError("LeaseLost", `${operation}: this client's write lease has ended`);
    }
    const { writeId } = file.lease;
    const owner = blockFileInodeOf(file);
    const record = blockFileOf(metastore, owner, writeId);
    if (record?.staged === undefined) {
      if (record === undefined || liveHoldersOf(metastore, record).length === 0) {
        throw new WeirError("Stale", `${operation}: its workers are lost; write it again`);
      }
      await waitAtMost(maxWaitMs, staging.upload({ inode: owner, writeId }), parts.clock);
    }
    const isDone = blockFileOf(metastore, owner, writeId)?.staged !== undefined;
    return { isDone, error: staging.errorOf(file.mountId) };
  });
}

/**
 * Returns the first few block files of a file that only workers store.
 * @throws WeirError `Stale` if any of the file's data is lost, which makes spilling the rest useless
 */
export async function nextUnstaged(layouts: LayoutBuilder, inode: InodeId): Promise<WriteId[]> {
  const found = new Set<WriteId>();
  for await (const layout of layouts.pages(inode)) {
    if (layouts.isLost(layout)) {
      throw new WeirError(
        "Stale",
        `Cannot sync inode ${inode}: its workers are lost; write it again`,
      );
    }
    for (const { block } of layout.segments) {
      if (block !== undefined && block.staged === undefined) found.add(block.writeId);
    }
  }
  return [...found].slice(0, uploadsAtOnce);
}
