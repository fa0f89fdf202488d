/** Finds the local files that a write-back task concerns, for the records of their ctimes. */
import { localVersionOf } from "../../../lib/own-ctimes.ts";
import type { BaseVersion } from "../conflicts.ts";
import type { UfsAction } from "./ufs-actions.ts";

interface Actions {
  readonly action: UfsAction;
  readonly others?: readonly { readonly action: UfsAction }[] | undefined;
}

interface Operation {
  readonly op: number;
  readonly action: UfsAction;
}

interface RemovedBase {
  readonly op: number;
  readonly base?: BaseVersion | undefined;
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

/** Returns the names of local files that a task removes or gives to another file, with their operations. */
export function removalsOf(
  task: Operation & { readonly others?: readonly Operation[] | undefined },
) {
  return [task, ...(task.others ?? [])].flatMap(removedBases).flatMap(({ op, base }) => {
    const file = localVersionOf(base?.object?.fingerprint)?.file;
    return file === undefined ? [] : { op, file, hasUnknownLinks: base!.hasUnknownLinks === true };
  });
}

function removedBases({ op, action }: Operation): readonly RemovedBase[] {
  if (action.kind === "deleteFiles") return action.files;
  if (action.kind === "delete") return [{ op, base: action.base }];
  if (action.kind === "rename") return [{ op, base: action.targetBase }];
  if (action.kind !== "persist") return [];
  const { base, layout, retainAt } = action;
  return retainAt === undefined && base?.inode === layout.status.inode ? [] : [{ op, base }];
}

/** Returns the `CtimeRecord.file` of each. */
export function localFilesOf(task: Actions): string[] {
  const files = actionsOf(task)
    .flatMap(basesOf)
    .flatMap((base) => [base?.object?.fingerprint, base?.linkTo?.fingerprint])
    .flatMap((fingerprint) => localVersionOf(fingerprint)?.file ?? []);
  return [...new Set(files)];
}
