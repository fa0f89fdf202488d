/** Executes many queued file deletions of one mount as a single worker task. */
import { knownCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, WritebackOpId } from "../../lib/ids.ts";
import type { Mount, WritebackOp } from "../state/core/model.ts";
import { mountTargetOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { objectOf } from "./task-builder.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

interface FilesRemoved {
  /** Operations whose files were moved to a hidden path for clients that still have them open. */
  readonly movedToUnlinkedPath: ReadonlySet<WritebackOpId>;
  /** Operations whose files were not deleted because they were changed outside Weir. */
  readonly skipped: ReadonlySet<WritebackOpId>;
  /** Errors of the deletions that failed. */
  readonly errors: ReadonlyMap<WritebackOpId, WeirError>;
}

/** @throws WeirError if the task failed as a whole, leaving every file's outcome unknown */
export async function deleteFileBatch(
  ops: readonly WritebackOp[],
  mount: Mount,
  options: {
    readonly reader: StateReader;
    readonly isNeeded: (inode: InodeId) => boolean;
    readonly dispatcher: TaskDispatcher;
    readonly leaderTerm: LeaderTerm;
  },
): Promise<FilesRemoved> {
  const { dispatcher, leaderTerm } = options;
  const files = ops.map((op) => ({ op: op.id, ...objectOf(options, op) }));
  const result = await dispatcher.run(
    {
      kind: "writebackOp",
      op: files[0]!.op,
      mount: mountTargetOf(mount),
      action: { kind: "deleteFiles", files },
    },
    { urgent: false },
    leaderTerm.signal,
  );
  if (result.kind !== "ufsDone")
    throw failureOf(result, `Cannot delete "${files[0]!.path}" and others`);
  const { movedToUnlinkedPath = [], failed = [], skipped = [] } = result.files ?? {};
  const errors = failed.map(({ op, code, message }) => {
    return [op, new WeirError(knownCode(code), message)] as const;
  });
  return {
    movedToUnlinkedPath: new Set(movedToUnlinkedPath),
    skipped: new Set(skipped),
    errors: new Map(errors),
  };
}
