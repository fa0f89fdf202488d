/** The operations of the "data-set" workload, and their checker. */
import { type Operation, type Violation } from "../history.ts";

export const root = "/set";
/** The UFS grows by whole directories of this many files, each of which contains its own key. */
export const filesPerBatch = 50;

/** A sync follows the arrival of the directory number `batches`. */
export type DataSetInput =
  { readonly kind: "sync"; readonly batches: number } | { readonly kind: "read" };

export interface DataSetOutput {
  readonly generation: number;
  readonly files: number;
  /** Describes a wrong name or content. */
  readonly wrong?: string | undefined;
}

export type DataSetOperation = Operation<DataSetInput, DataSetOutput>;

export function keyAt(rank: number): string {
  const padded = (n: number) => String(n).padStart(6, "0");
  return `${padded(Math.floor(rank / filesPerBatch))}/${padded(rank)}`;
}

/** The first file of each directory repeats its key, and is large enough for the data threads. */
export function contentOf(key: string): string {
  return Number(key.slice(-6)) % filesPerBatch === 0 ? key.repeat(2 ** 17) : key;
}

/** Checks that generations are complete, never change, and never go back for a client. */
export function checkDataSet(history: readonly DataSetOperation[]): Violation<DataSetOperation>[] {
  const violations: Violation<DataSetOperation>[] = [];
  const seen = history.flatMap((operation) =>
    operation.result.kind === "ok" ? { ...operation.result.output, operation } : [],
  );
  const report = (explanation: string, ...some: typeof seen) =>
    violations.push({ explanation, operations: some.map(({ operation }) => operation) });
  for (const each of seen) {
    const { input } = each.operation;
    if (each.wrong !== undefined) report(each.wrong, each);
    if (each.files % filesPerBatch !== 0) report("A generation has part of a directory", each);
    if (input.kind === "sync" && each.files !== input.batches * filesPerBatch)
      report("A sync has missed files that were there when it began", each);
  }
  for (const same of Map.groupBy(seen, ({ generation }) => generation).values()) {
    const other = same.find(({ files }) => files !== same[0]!.files);
    if (other !== undefined) report("A generation has changed", other, same[0]!);
  }
  for (const own of Map.groupBy(seen, ({ operation }) => operation.client).values()) {
    for (const [i, each] of own.entries())
      if (each.generation < (own[i - 1]?.generation ?? 0))
        report("A client has gone back to an older generation", each, own[i - 1]!);
  }
  return violations;
}
