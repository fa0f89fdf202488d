/** Checks that jobs' code is stored and that its reference counts are right. Pure. */
import type { Lineage } from "../state/core/records/lineage.ts";
import { codeContent, codeIdsOf, codeReferences } from "../state/lineage/job-code.ts";
import { type CheckContext, facts, recordOf } from "./check-context.ts";
import type { Found } from "./finding.ts";

export const codeTables = ["code/", "coderef/"];

/** Records a row of `codeTables[table]` for cross-checking. */
export function checkCodeRow(context: CheckContext, table: number, key: string, value: Uint8Array) {
  const id = key.slice(codeTables[table]!.length);
  context.relation.add(facts.code(id, "content"), table === 0 ? -1 : 1);
  if (table === 0) recordOf(context, codeContent, key, value);
  else {
    const count = recordOf(context, codeReferences, key, value)?.count ?? 0;
    context.relation.add(facts.code(id, "references"), -count);
  }
}

export function countCodeReferences({ relation }: CheckContext, lineage: Lineage): void {
  for (const id of codeIdsOf(lineage)) relation.add(facts.code(id, "references"), 1);
}

export function describeCodeDifference(id: string, part: string, excess: number): Found {
  const is =
    part === "content"
      ? `has no ${excess > 0 ? "content" : "reference count"}`
      : `has a reference count that is ${Math.abs(excess)} too ${excess > 0 ? "low" : "high"}`;
  const wanted = "its content and the number of jobs that use it";
  return { check: "lineages", subject: `code file ${id}`, is, wanted };
}
