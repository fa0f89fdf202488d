/**
 * Spills an unnamed file to the UFS at its writer's request. Such a file has no path to be written
 * back to, so this is the only way to make it durable if no disk tier accepts its data.
 */
import { sleep } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";
import { isMemoryOnly } from "../../rpc/protocol/durability.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { type FileLayout, layoutPageExtents } from "../../rpc/protocol/namespace.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import type { Layouts } from "../reads/layouts.ts";
import { inodeOf } from "../state/core/queries.ts";
import { confirmedLeader, type MasterParts } from "./context.ts";
import { isKnownOwner } from "../auth/session-owners.ts";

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
    if (isMemoryOnly(file)) {
      throw new WeirError("InvalidArgument", `${operation}: MUST_CACHE files never spill`);
    }
    const writeIds = await nextUnstaged(layouts, inode);
    const uploads = writeIds.map((writeId) => staging.upload({ inode, writeId }));
    await Promise.race([Promise.all(uploads), sleep(maxWaitMs)]);
    const isDone = (await nextUnstaged(layouts, inode)).length === 0;
    return { isDone, error: staging.errorOf(file.mountId) };
  });
}

/** Returns the first few block files of a file that only workers store. */
async function nextUnstaged(layouts: Layouts, inode: InodeId): Promise<WriteId[]> {
  const found = new Set<WriteId>();
  for (let from: number | undefined = 0; from !== undefined && found.size === 0; ) {
    const layout: FileLayout = await layouts.layoutOf(inode, from, undefined, layoutPageExtents);
    if (layouts.isLost(layout)) {
      throw new WeirError(
        "Stale",
        `Cannot sync inode ${inode}: its workers are lost; write it again`,
      );
    }
    for (const { block } of layout.segments) {
      if (block !== undefined && block.staged === undefined) found.add(block.writeId);
    }
    from = layout.end;
  }
  return [...found].slice(0, uploadsAtOnce);
}
