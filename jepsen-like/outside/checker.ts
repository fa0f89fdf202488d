/** Judges the "outside" workload by the files that are left when write-back has drained. */
import { posix } from "node:path";
import { type Violation } from "../history.ts";
import { type OutsideOperation, outsider } from "./operations.ts";

/** Content by path. */
export type Files = ReadonlyMap<string, string>;

export function isConflictCopy(path: string): boolean {
  return path.includes(".conflict-");
}

/** Returns the acknowledged writes that no later change through Weir was entitled to destroy. */
export function requiredWrites(history: readonly OutsideOperation[]): OutsideOperation[] {
  return [...Map.groupBy(history, pathOf).values()].flatMap((ofName) =>
    ofName.filter(
      (write) => isAcknowledgedWrite(write) && !ofName.some((other) => mayDestroy(other, write)),
    ),
  );
}

/** Finds lost writes, and conflict copies of names that only Weir wrote. */
export function checkOutside(history: readonly OutsideOperation[], files: Files): Violation[] {
  const violations: Violation[] = [];
  const byName = Map.groupBy(history, pathOf);
  // A conflict copy has zeros where it lacks bytes of the version that was replaced.
  const lines = new Set(
    [...files].flatMap(([path, text]) =>
      text.split(/[\n\0]+/).map((line) => `${originOf(path)} ${line}`),
    ),
  );
  for (const write of requiredWrites(history)) {
    const [path, { line }] = [pathOf(write), write.input];
    if (lines.has(`${path} ${line}`)) continue;
    violations.push({
      explanation: `${path}: the acknowledged write "${line}" is lost`,
      operations: [write, ...byName.get(path)!.filter((other) => other !== write)],
    });
  }
  for (const path of [...files.keys()].filter(isConflictCopy)) {
    const origin = originOf(path);
    const operations = isConflictCopy(posix.basename(path))
      ? (byName.get(origin) ?? [])
      : history.filter(({ input }) => input.directory === posix.dirname(origin));
    if (operations.some(({ client }) => client === outsider)) continue;

    violations.push({ explanation: `${path}: a conflict without an outside write`, operations });
  }
  return violations;
}

/** Lists the paths at which Weir and the UFS differ. */
export function differences(weir: Files, ufs: Files): string[] {
  const shown = (text: string | undefined) =>
    text === undefined ? "nothing" : JSON.stringify(text);
  return [...new Set([...weir.keys(), ...ufs.keys()])]
    .filter((path) => weir.get(path) !== ufs.get(path))
    .map((path) => `${path}: Weir has ${shown(weir.get(path))}, the UFS ${shown(ufs.get(path))}`);
}

function isAcknowledgedWrite({ input, result }: OutsideOperation): boolean {
  const isWrite = ["append", "overwrite", "replace"].includes(input.kind);
  return isWrite && result.kind === "ok" && result.output.kind === "done";
}

/**
 * A change that was acknowledged before the write began must spare it, however late its write-back.
 */
function mayDestroy(change: OutsideOperation, write: OutsideOperation): boolean {
  const { input, result, returnedNs } = change;
  if (change === write || !["overwrite", "replace", "remove"].includes(input.kind)) return false;
  if (result.kind !== "ok") return true;
  return result.output.kind === "done" && returnedNs > write.calledNs;
}

function pathOf({ input }: OutsideOperation): string {
  return `${input.directory}/${input.name}`;
}

/** Moved files and conflict copies, also of directories, have the original name and a suffix. */
function originOf(path: string): string {
  return path.replaceAll(/(?<=\/)\.+/g, "").replaceAll(/\.[^/]*/g, "");
}
