/** Finds the local files that a write-back task concerns, for the records of their ctimes. */
import type { WritebackOpId } from "../../../lib/ids.ts";
import { localVersionOf } from "../../../lib/own-ctimes.ts";
import type { BaseVersion } from "../conflicts.ts";
import type { UfsAction } from "./ufs-actions.ts";

interface Actions {
  readonly action: UfsAction;
  readonly others?: readonly { readonly action: UfsAction }[] | undefined;
}

interface Operation {
  readonly op: WritebackOpId;
  readonly action: UfsAction;
}

/** Returns the operations of a task that may leave a local file with a new ctime and a name. */
export function keepingOpsOf(
  task: Operation & { readonly others?: readonly Operation[] | undefined },
): WritebackOpId[] {
  return [task, ...(task.others ?? [])]
    .filter(({ action }) => action.kind !== "delete" && action.kind !== "deleteFiles")
    .filter(({ action }) => action.kind === "persist" || localFilesOf({ action }).length > 0)
    .map(({ op }) => op);
}

export function actionsOf({ action, others = [] }: Actions): UfsAction[] {
  return [action, ...others.map((each) => each.action)];
}

/** Returns the base version of each name that an action changes, or undefined for a name without one. */
export function basesOf(action: UfsAction): (BaseVersion | undefined)[] {
  if (action.kind === "deleteFiles") return action.files.map(({ base }) => base);
  if (action.kind === "rename") return [action.base, action.targetBase];
  return ["base" in action ? action.base : undefined];
}

/** Returns the `CtimeRecord.file` of each. */
export function localFilesOf(task: Actions): string[] {
  const files = actionsOf(task)
    .flatMap(basesOf)
    .flatMap((base) => [base?.object?.fingerprint, base?.linkTo?.fingerprint])
    .flatMap((fingerprint) => localVersionOf(fingerprint)?.file ?? []);
  return [...new Set(files)];
}
