/** A reader of a file whose first name went with its tree does not wait for the reaper, which may be hours from that name. */
import { sleepOn } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import { nextNameOf } from "../state/first-names.ts";
import { firstLinkOf, inodeOf } from "../state/queries.ts";
import type { MasterParts } from "./parts.ts";

/** Between two looks whether the store has answered. */
const lookMs = 20;

/** Has the store asked for the object under the next name, if it was not; resolves when it is time to look again. */
export async function askForNextObject(
  { store, proposer, clock }: MasterParts,
  inode: InodeId,
  signal: AbortSignal,
): Promise<void> {
  const file = inodeOf(store, inode);
  if (file !== undefined && nextNameOf(store, file) !== undefined) {
    const { parent: directory, name } = firstLinkOf(store, inode)!;
    await proposer.propose([{ kind: "reapTrash", directory, names: [name] }], signal);
  }
  await sleepOn(clock, lookMs, signal);
  signal.throwIfAborted();
}
