/**
 * Checks each job's input manifest (the stored list of files that it reads) against the job's
 * record, and counts the jobs that read each file. Does no I/O.
 */
import type { InodeId } from "../../lib/ids.ts";
import { firstIdOf } from "../state/core/keys.ts";
import { lineage } from "../state/core/records/lineage.ts";
import { fileInputsOf, inputGarbage, inputPage, retainedAmong } from "../state/lineage/inputs.ts";
import { type CheckContext, facts, recordOf } from "./check-context.ts";
import { countCodeReferences } from "./code-rows.ts";

export const inputTables = ["lineage/", "inputgc/", "inputpage/"] as const;

export class InputRows {
  readonly #context: CheckContext;
  /** For each manifest, the number of stored pages minus the number of expected ones. */
  readonly #excess = new Map<number, number>();

  constructor(context: CheckContext) {
    this.#context = context;
  }

  /** `table` is an index into `inputTables`. */
  row(table: number, key: string, value: Uint8Array): void {
    const context = this.#context;
    if (table === 0) {
      // Do not report a record that cannot be decoded, because an earlier pass already has.
      const record = recordOf({ ...context, report: () => undefined }, lineage, key, value);
      if (record === undefined) return;
      this.#addReader(fileInputsOf(record));
      countCodeReferences(context, record);
      const { expansion } = record;
      if (expansion !== undefined) this.#addPages(expansion.manifest, -expansion.pages);
    } else if (table === 1) {
      const garbage = recordOf(context, inputGarbage, key, value);
      if (garbage?.isKept === false) this.#addPages(firstIdOf(key), -garbage.pages);
    } else {
      this.#addPages(firstIdOf(key), 1);
      this.#addReader(retainedAmong(recordOf(context, inputPage, key, value)));
    }
  }

  end(): void {
    for (const [manifest, excess] of this.#excess) {
      if (excess === 0) continue;
      this.#context.report({
        check: "lineages",
        subject: `input manifest ${manifest}`,
        is: `has ${Math.abs(excess)} pages too ${excess > 0 ? "many" : "few"}`,
        wanted: "the pages that its job records",
      });
    }
  }

  #addPages(manifest: number, pages: number): void {
    this.#excess.set(manifest, (this.#excess.get(manifest) ?? 0) + pages);
  }

  #addReader(files: readonly { readonly inode: InodeId }[]): void {
    for (const inode of new Set(files.map((file) => file.inode))) {
      this.#context.relation.add(facts.reader(inode), 1);
    }
  }
}
