/** Has a worker remove many files of one store with one task, each for an operation of its own. */
import { knownCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, UfsOpId } from "../../lib/ids.ts";
import type { Mount, UfsOp } from "../state/core/model.ts";
import { mountTargetOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { objectOf } from "./task-builder.ts";
import type { Reign } from "../runtime/leadership.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

interface FilesRemoved {
  /** Operations whose files lie aside now. */
  readonly aside: ReadonlySet<UfsOpId>;
  /** Operations whose files stay because they were changed from outside. */
  readonly skipped: ReadonlySet<UfsOpId>;
  /** Why the files of others stay. */
  readonly errors: ReadonlyMap<UfsOpId, WeirError>;
}

/** @throws WeirError when nothing is known of any of them */
export async function removeTogether(
  ops: readonly UfsOp[],
  mount: Mount,
  options: {
    readonly reader: StateReader;
    readonly isNeeded: (inode: InodeId) => boolean;
    readonly dispatcher: TaskDispatcher;
    readonly reign: Reign;
  },
): Promise<FilesRemoved> {
  const { dispatcher, reign } = options;
  const files = ops.map((op) => ({ op: op.id, ...objectOf(options, op) }));
  const result = await dispatcher.run(
    {
      ...{ kind: "ufsOp", op: files[0]!.op, mount: mountTargetOf(mount) },
      action: { kind: "deleteFiles", files },
    },
    { urgent: false },
    reign.signal,
  );
  if (result.kind !== "ufsDone")
    throw failureOf(result, `Cannot delete "${files[0]!.path}" and others`);
  const { aside = [], failed = [], skipped = [] } = result.files ?? {};
  const errors = failed.map(({ op, code, message }) => {
    return [op, new WeirError(knownCode(code), message)] as const;
  });
  return { aside: new Set(aside), skipped: new Set(skipped), errors: new Map(errors) };
}
