/**
 * Models one directory: names, hard links, all kinds of rename, and one extended attribute. The
 * state maps names to files and files to attribute values.
 *
 * If a create gets no response, the file is identified by its creator until a read reveals its
 * inode. An unlinked file exists until it is reaped, at an unknown time.
 */
import type { Specification } from "../linearizability.ts";

export type NamesInput =
  /** An exclusive create. `maker` is a unique id. */
  | { readonly kind: "make"; readonly name: string; readonly maker: string }
  | { readonly kind: "remove"; readonly name: string }
  | { readonly kind: "link"; readonly inode: number; readonly name: string }
  | {
      readonly kind: "rename";
      readonly from: string;
      readonly to: string;
      readonly how: "replace" | "noReplace" | "exchange";
    }
  | {
      readonly kind: "mark";
      readonly inode: number;
      readonly value: string;
      readonly how: "create" | "replace";
    }
  | { readonly kind: "find"; readonly name: string }
  | { readonly kind: "read"; readonly inode: number }
  | { readonly kind: "list" };

export interface Found {
  readonly name: string;
  readonly inode: number;
  /** Absent in listings, where attributes may be newer than the list of names. */
  readonly links?: number;
}

export type NamesOutput =
  /** Rejected by the namespace rules. */
  | { readonly kind: "refused"; readonly code: string }
  | { readonly kind: "done" }
  /** The created or found file, or a full listing. */
  | { readonly kind: "found"; readonly found: readonly Found[] }
  | { readonly kind: "value"; readonly value: string };

/** An inode's number, or `?maker`. */
type File = string;

export interface NamesState {
  readonly names: Readonly<Record<string, File>>;
  readonly marks: Readonly<Record<File, string>>;
}

export const namesSpecification: Specification<NamesState, NamesInput, NamesOutput> = {
  initial: { names: {}, marks: {} },
  step: (state, input, output) => {
    if (isReaped(state, input, output)) return state;
    const { answer, after } = act(state, input);
    if (output === undefined) return after;
    if (answer.kind !== output.kind) return undefined;
    if (output.kind === "found") return stateFound(after, input, output.found);
    return wordOf(answer) === wordOf(output) ? after : undefined;
  },
  keyOf: ({ names, marks }) => JSON.stringify([sorted(names), sorted(marks)]),
};

interface Act {
  readonly answer: NamesOutput;
  readonly after: NamesState;
}

/** Returns an operation's effect and expected response, excluding the files it finds. */
function act(state: NamesState, input: NamesInput): Act {
  const { names, marks } = state;
  const refused = (code: string): Act => ({ answer: { kind: "refused", code }, after: state });
  const done = (after: Partial<NamesState>): Act => ({
    answer: { kind: "done" },
    after: { ...state, ...after },
  });
  switch (input.kind) {
    case "make":
      if (names[input.name] !== undefined) return refused("AlreadyExists");
      return found({ ...state, names: { ...names, [input.name]: `?${input.maker}` } });
    case "remove":
      if (names[input.name] === undefined) return refused("NotFound");
      return done({ names: without(names, input.name) });
    case "link": {
      const file = String(input.inode);
      if (!Object.values(names).includes(file)) return refused("NotFound");
      if (names[input.name] !== undefined) return refused("AlreadyExists");
      return done({ names: { ...names, [input.name]: file } });
    }
    case "rename": {
      const { from, to, how } = input;
      const [source, target] = [names[from], names[to]];
      if (source === undefined) return refused("NotFound");
      if (how === "exchange") {
        if (target === undefined) return refused("NotFound");
        return done({ names: { ...names, [from]: target, [to]: source } });
      }
      if (target !== undefined && how === "noReplace") return refused("AlreadyExists");
      // rename(2): two names of one file stay as they are.
      if (target === source) return done({});
      return done({ names: { ...without(names, from), [to]: source } });
    }
    case "mark": {
      const file = String(input.inode);
      const isMarked = marks[file] !== undefined;
      if (isMarked && input.how === "create") return refused("AlreadyExists");
      if (!isMarked && input.how === "replace") return refused("NoData");
      return done({ marks: { ...marks, [file]: input.value } });
    }
    case "read": {
      const value = marks[String(input.inode)];
      if (value === undefined) return refused("NoData");
      return { answer: { kind: "value", value }, after: state };
    }
    case "find":
      return names[input.name] === undefined ? refused("NotFound") : found(state);
    case "list":
      return found(state);
  }
}

function found(after: NamesState): Act {
  return { answer: { kind: "found", found: [] }, after };
}

/** Returns the state after finding exactly these files, with unknown inodes resolved. */
function stateFound(
  state: NamesState,
  input: NamesInput,
  wanted: readonly Found[],
): NamesState | undefined {
  const isAll = input.kind === "list";
  if (isAll && Object.keys(state.names).length !== wanted.length) return undefined;
  let { names } = state;
  for (const { name, inode, links } of wanted) {
    const file = names[name];
    if (file === undefined) return undefined;
    const itsNames = Object.values(names).filter((each) => each === file).length;
    if (links !== undefined && links !== itsNames) return undefined;
    if (file === String(inode)) continue;
    const isNew = file.startsWith("?") && !Object.values(names).includes(String(inode));
    if (!isNew) return undefined;
    names = Object.fromEntries(
      Object.entries(names).map(([each, its]) => [each, its === file ? String(inode) : its]),
    );
  }
  return { ...state, names };
}

function wordOf(output: NamesOutput): string | undefined {
  if (output.kind === "refused") return output.code;
  return output.kind === "value" ? output.value : undefined;
}

function isReaped(
  { names }: NamesState,
  input: NamesInput,
  output: NamesOutput | undefined,
): boolean {
  const isOfFile = input.kind === "mark" || input.kind === "read";
  const isNotFound = output?.kind === "refused" && output.code === "NotFound";
  return isOfFile && isNotFound && !Object.values(names).includes(String(input.inode));
}

function without(names: NamesState["names"], name: string): NamesState["names"] {
  return Object.fromEntries(Object.entries(names).filter(([each]) => each !== name));
}

function sorted(record: Readonly<Record<string, string>>): [string, string][] {
  return Object.entries(record).toSorted(([a], [b]) => (a < b ? -1 : 1));
}
