/**
 * Keeps a mount within one history of its cluster (rpc/protocol/cluster-history.ts). The kernel
 * remembers inode ids for as long as the mount exists, so the bookmark outlives a serving process too.
 *
 * A restore reuses no inode id, so the mount can go on. But it takes files back to older versions, and
 * then reuses their version numbers. The serving process therefore exits, which drops all its caches,
 * and its successor fails the handles that were open.
 */
import { WeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";
import type { CallOptions, MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import {
  type Bookmark,
  continuityOf,
  mismatchText,
  repairHint,
} from "../rpc/protocol/cluster-history.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import type { ClusterPin } from "../rpc/tcp/cluster-pin.ts";
import { abandonHandles } from "./kernel/saved-handles.ts";
import type { SavedState } from "./saved-state.ts";
import { crash } from "./supervisor/link.ts";

/**
 * Compares the previous serving process's bookmark with the masters, and saves the new ones.
 * @throws WeirError `WrongCluster` if the kernel's inode ids may now name other files
 */
export async function followCluster(
  state: SavedState,
  masters: MasterConnection,
  { limits, logger }: { readonly limits: CallOptions; readonly logger: Logger },
): Promise<void> {
  const saved = state.value<Bookmark>("bookmark");
  if (saved.inherited !== undefined) {
    const history = await masters.call(masterApi.clusterHistory, {}, limits);
    const continuity = continuityOf(history, saved.inherited);
    if (continuity.kind === "restored" && continuity.reusedFrom === undefined) {
      logger.warn({}, "the cluster was restored from a backup; files that were open now fail");
      abandonHandles(state);
    } else if (continuity.kind !== "continuous") {
      const reason = mismatchText(history, saved.inherited, continuity, "this mount");
      const repair = continuity.kind === "restored" ? "" : `${repairHint(continuity)}. Or `;
      const message = `Cannot serve the mount: ${reason}. Hint: ${repair}unmount and mount again`;
      throw new WeirError("WrongCluster", message);
    }
  }
  const { pin } = masters;
  if (pin.bookmark !== undefined) saved.set(pin.bookmark);
  pin.onAdvance = (bookmark) => saved.set(bookmark);
}

/** Ends this process at a restore, if the supervisor can replace it. Otherwise its calls fail. */
export function restartAfterRestore(pin: ClusterPin, canRestart: boolean, logger: Logger): void {
  let isLogged = false;
  pin.onRestored = () => {
    const next = canRestart ? "restarting the serving process" : "unmount and mount again";
    if (!isLogged) logger.warn({}, `the masters were restored from a backup; ${next}`);
    isLogged = true;
    if (canRestart) crash();
  };
  if (pin.isRestored) pin.onRestored();
}
