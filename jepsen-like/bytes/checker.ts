/**
 * Checks reads against writes. Each file has one sequential writer, so its versions are totally
 * ordered, as are the files that have had a given name. A read must return one version of one file:
 *
 * 1. The version is no older than any change or read that completed before the read began, and its
 *    write has started.
 * 2. The file has the name, or had it within the last second, since other clients' names may be
 *    cached. A client's own names are always current.
 *
 * A change with an unknown outcome adds possible versions until its client rereads the file
 * ("settle").
 */
import { type Content, overwritten, type Piece, resized, sizeOf } from "./content.ts";
import { difference } from "./difference.ts";
import { Line } from "./line.ts";
import {
  type BytesInput,
  type BytesOperation,
  type BytesReading,
  isReading,
  lastReader,
} from "./operations.ts";

export interface BytesViolation {
  readonly explanation: string;
  readonly operation: BytesOperation;
}

class File extends Line<Content> {
  /** Whether write-back may be off. A failed overwrite is then not rolled back. */
  mayBeCacheOnly = false;
  /** Parts of failed overwrites, which are visible only until the rollback. */
  readonly transient = new Set<Content>();
}

interface Name {
  /** Undefined: there is no such file. */
  readonly files: Line<File | undefined>;
  owner: number | undefined;
  /** Outcome of an uncertain rename, once known. Shared by both names. */
  renamed: { isDone: boolean | undefined } | undefined;
}

type Change = Exclude<BytesInput, { kind: "read" | "settle" }>;

/** With tiers as small as this workload's, a client commits a long write in parts of this size. */
const commitBytes = 2 ** 20;
const nameAgeNs = 1_000_000_000n;

/** Returns wrong reads and stuck operations, at most one violation per path. */
export function checkBytes(history: readonly BytesOperation[]): BytesViolation[] {
  const names = new Map<string, Name>();
  const violations = new Map<string, BytesViolation>();
  const report = (operation: BytesOperation, explanation: string | undefined) => {
    const { path } = operation.input;
    if (explanation === undefined || violations.has(path)) return;
    violations.set(path, { operation, explanation });
  };
  const nameAt = (path: string): Name => {
    const made = { files: new Line<File | undefined>(undefined), owner: undefined };
    const name = names.get(path) ?? { ...made, renamed: undefined };
    names.set(path, name);
    return name;
  };
  const byCall = history.toSorted((a, b) => compare(a.calledNs, b.calledNs));
  for (const operation of byCall) {
    const { input, result, client } = operation;
    if (result.kind === "stuck") report(operation, `it was stuck ${result.waitedFor}`);
    if (isReading(operation)) {
      const mismatch = input.kind === "settle" ? settle(nameAt(input.path), operation) : undefined;
      report(operation, mismatch);
      // The file's state is unknown from here on, so later operations cannot be judged.
      if (mismatch !== undefined) return [...violations.values()];
    } else if (input.kind !== "read" && input.kind !== "settle") change(nameAt, operation, input);
    else if (client === lastReader) {
      report(operation, "it cannot be read, though everything is healed");
    }
  }
  const readings = byCall.filter(isReading);
  const byReturn = readings.toSorted((a, b) => compare(a.returnedNs, b.returnedNs));
  const seen = new Map<BytesReading, () => void>();
  let returned = 0;
  for (const reading of readings) {
    for (; byReturn[returned]!.returnedNs < reading.calledNs; returned++) {
      seen.get(byReturn[returned]!)?.();
    }
    if (isPartialFile(reading, history)) continue;
    const found = versionsOf(nameAt(reading.input.path), reading);
    if (found.length === 0) report(reading, explain(nameAt(reading.input.path), reading));
    // A read that matches several files constrains none of them.
    else if (found.length === 1) seen.set(reading, found[0]!);
  }
  return [...violations.values()];
}

/** Adds the versions that a change makes, in order. */
function change(nameAt: (path: string) => Name, operation: BytesOperation, input: Change): void {
  const { result, calledNs: sinceNs, returnedNs, client } = operation;
  // An overwrite truncates first, so even a failed one may have an effect.
  if (result.kind === "failed" && input.kind !== "write") return;
  const when = { sinceNs, byNs: result.kind === "ok" ? returnedNs : undefined };
  const name = nameAt(input.path);
  name.owner = client;
  name.renamed = undefined;
  const file = name.files.last;
  if (input.kind === "rename") {
    const target = nameAt(input.to);
    target.owner = client;
    target.renamed = name.renamed = { isDone: undefined };
    target.files.add([file], when);
    name.files.add([undefined], when);
  } else if (input.kind === "remove") name.files.add([undefined], when);
  else if (file !== undefined) {
    const contents = contentsAfter(file.last, input);
    file.mayBeCacheOnly ||= isCacheOnly(input);
    if (input.kind === "write" && result.kind !== "ok") {
      const isRolledBack = !file.mayBeCacheOnly && sizeOf(file.last) > 0;
      if (isRolledBack) for (const part of contents.slice(0, -1)) file.transient.add(part);
      contents.push(file.last);
    }
    file.add(contents, when);
  } else {
    const [first, ...others] = contentsAfter([], input);
    const made = new File(first!);
    made.mayBeCacheOnly = isCacheOnly(input);
    made.add(others, when);
    name.files.add([made], when);
  }
}

function isCacheOnly(input: Change): boolean {
  return input.kind === "write" && input.writeType === "MUST_CACHE";
}

/** Whether a read found `.NAME.partial-N` with the first pieces of a failed overwrite of `NAME`. */
function isPartialFile(reading: BytesReading, history: readonly BytesOperation[]): boolean {
  // A cluster that still has format 17 adds no dot.
  const path = /^(.*\/)\.?([^/]*)\.partial-\d+$/.exec(reading.input.path)?.slice(1).join("");
  if (path === undefined) return false;
  return history.some(
    ({ input, result }) =>
      input.kind === "write" &&
      input.path === path &&
      result.kind !== "ok" &&
      contentsAfter([], input).some((content) => difference(content, reading) === undefined),
  );
}

/** Returns the prefixes of a piece that can become visible, ending with the whole piece. */
function stepsOf(piece: Piece): Piece[] {
  return Array.from({ length: Math.max(1, Math.ceil(piece.length / commitBytes)) }, (_, i) => ({
    ...piece,
    length: Math.min(piece.length, (i + 1) * commitBytes),
  }));
}

function contentsAfter(
  content: Content,
  input: Exclude<Change, { kind: "rename" | "remove" }>,
): Content[] {
  switch (input.kind) {
    case "write":
      return [
        [],
        ...input.content.flatMap((piece, i) =>
          stepsOf(piece).map((step) => [...input.content.slice(0, i), step]),
        ),
      ];
    case "append":
      return stepsOf(input.piece).map((step) => overwritten(content, sizeOf(content), step));
    case "overwrite":
      return stepsOf(input.piece).map((step) => overwritten(content, input.at, step));
    case "truncate":
      return [resized(content, input.size)];
  }
}

/** Discards versions that never took effect. Returns an explanation if no version matches. */
function settle({ files, renamed }: Name, reading: BytesReading): string | undefined {
  if (!files.isInDoubt && files.last?.isInDoubt !== true) return undefined;
  const base = files.certain;
  const at = files.findLast(base, (file, i) => {
    if (files.isInDoubt && renamed?.isDone !== undefined && renamed.isDone !== i > base)
      return false;
    if (file === undefined) return difference(undefined, reading) === undefined;
    const version = file.findLast(
      file.certain,
      (each) => !file.transient.has(each) && difference(each, reading) === undefined,
    );
    if (version >= 0) file.settle(version, reading.returnedNs);
    return version >= 0;
  });
  if (at < 0) return "it matches neither the state before nor after the change of unknown outcome";
  if (files.isInDoubt && renamed !== undefined) renamed.isDone = at > base;
  files.settle(at, reading.returnedNs);
  return undefined;
}

/** Returns a callback for each matching file, which marks the matching version as seen. */
function versionsOf({ files, owner }: Name, reading: BytesReading): (() => void)[] {
  const { calledNs, returnedNs, client } = reading;
  const named = files.between(client === owner ? calledNs : calledNs - nameAgeNs, returnedNs);
  return [...new Set(named)].flatMap((file) => {
    if (file === undefined) {
      return difference(undefined, reading) === undefined ? [() => undefined] : [];
    }
    // The oldest matching version constrains later reads the least.
    const version = file.find(
      calledNs,
      returnedNs,
      (each) => difference(each, reading) === undefined,
    );
    return version < 0 ? [] : [() => file.saw(version)];
  });
}

function explain({ files }: Name, reading: BytesReading): string {
  const { calledNs, returnedNs } = reading;
  const file = files.between(calledNs, returnedNs).at(-1);
  const content = file?.between(calledNs, returnedNs).at(-1);
  const wrong = difference(content, reading);
  const isOld = files.all.some((each) =>
    (each?.all ?? [undefined]).some((old) => difference(old, reading) === undefined),
  );
  const past = isOld ? "this matches another version" : "this matches no version";
  return `${wrong ?? "a read went back to an older version"}; ${past}`;
}

function compare(a: bigint, b: bigint): number {
  return a < b ? -1 : a > b ? 1 : 0;
}
