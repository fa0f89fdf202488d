/** Checks what an inode says about jobs, mounts and write-back operations. Pure. */
import { totalsOf } from "../state/core/output-rows.ts";
import * as model from "../state/core/model.ts";
import { type CheckContext, facts } from "./check-context.ts";
import type { CheckName } from "../../rpc/protocol/fsck-items.ts";
import { uploadOpOf } from "../state/core/file-states.ts";

export function checkInodeReferences(context: CheckContext, inode: model.Inode): void {
  const { relation, known, tables } = context;
  const subject = `inode ${inode.id}`;
  const report = (check: CheckName, is: string, wanted: string) =>
    context.report({ check, inode: inode.id, subject, is, wanted });
  const { readers: jobs, part } = inode.lineage ?? {};
  if (jobs !== undefined) relation.add(facts.reader(inode.id), -jobs);
  if (part !== undefined) {
    for (const [total, count] of Object.entries(totalsOf(inode))) {
      if (count > 0) relation.add(facts.outputTotal(part.root, total), -count);
    }
  }
  if (inode.mountPoint !== tables.mountRoots.has(inode.id)) {
    const is = inode.mountPoint
      ? "is wrongly flagged as a mount root"
      : "is not flagged as a mount root";
    report("mounts", is, "agreement with the mount table");
  }
  const [op, { location }] = [uploadOpOf(inode), inode];
  if (op !== undefined && inode.nlink > 0 && !known.has(facts.op(op, inode.id)))
    report("writeback", `waits for operation ${op}`, "a queued operation");
  if (location?.kind === "removing" && !known.has(facts.op(location.op, inode.id))) {
    const is = `waits for operation ${location.op} to remove its UFS object`;
    report("writeback", is, "a queued operation");
  }
  if (location?.kind === "unlinked" && inode.nlink > 0) {
    report(
      "writeback",
      "is linked, but its UFS object is at an unlinked path",
      "the object at the file's path",
    );
  }
  const producer = inode.lineage?.producer;
  if (producer !== undefined && !known.has(facts.lineage(producer))) {
    report("lineages", `is an output of lineage ${producer}`, "a recorded lineage");
  }
}
