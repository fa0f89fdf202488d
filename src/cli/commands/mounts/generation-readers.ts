/** Says who uses the generations of a data set. */
import type { DataSet } from "../../../api/schemas/data-sets.ts";
import type { Reader } from "../../../client/by-path/data-sets.ts";
import { printable } from "../../../lib/printable.ts";
import { countOf, joinParts } from "../../format/output.ts";

/** `--json` has all of them. */
const maxShown = 10;

export function readerLines(readers: readonly (Reader | DataSet["readers"][number])[]): string[] {
  return [...Map.groupBy(readers, ({ generation }) => generation)].flatMap(([number, own]) => [
    `Generation ${number} was used lately by:`,
    ...own.slice(0, maxShown).map(({ host, program, user, uids }) => {
      const who = user === undefined ? uids.map((uid) => `uid ${uid}`) : [`user ${user}`];
      return printable(`  ${host}: ${joinParts([program, ...who])}`);
    }),
    ...(own.length > maxShown ? [`  and ${countOf(own.length - maxShown, "other client")}`] : []),
  ]);
}
