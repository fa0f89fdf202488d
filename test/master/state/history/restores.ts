/** Generates the steps of a running restore. */
import type { TreeOpId } from "../../../../src/lib/ids.ts";
import { firstIdOf } from "../../../../src/master/state/core/keys.ts";
import { treeOpOf } from "../../../../src/master/state/core/queries.ts";
import { firstCursor } from "../../../../src/master/state/tree-ops/restore-progress.ts";
import { entryOf } from "../machine-fixture.ts";
import type { CommandOf, Present } from "./present.ts";

export function stepRestore(present: Present): CommandOf<"stepRestore"> {
  const { state } = present.machine;
  const ids = present.keys("treedir/").map((key) => firstIdOf(key) as TreeOpId);
  const treeOp = ids.find((id) => treeOpOf(state, id)?.work.kind === "restore") ?? (1 as TreeOpId);
  const { work, restoreCursor: { level, after } = firstCursor } = treeOpOf(state, treeOp) ?? {};
  const step = { kind: "stepRestore", treeOp, level, after, error: undefined } as const;
  if (work?.kind !== "restore" || present.once(6)) return { ...step, run: undefined };
  const names = work.job.source.split("/").filter(Boolean);
  for (let depth = present.below(3); depth > 0; depth--) names.push(present.name());
  const key = names.join("/");
  const name = names.pop() ?? "";
  const directories = ["", ...names].map((each) => ({
    name: each,
    rights: present.once(3) ? undefined : { mode: present.one([0o700, 0o777]), uid: 7, gid: 8 },
    mtime: { sec: 3, nsec: 0 },
  }));
  const link = present.once(4) ? ({ kind: "symlink", target: "a", mode: 0o777 } as const) : {};
  const files = [{ key, entry: entryOf(name, link) }];
  return { ...step, run: { directories, files, upTo: key } };
}
