/**
 * Glob matching. `*` matches within a name, `**` across directories, `?` one character, and `[a-z]`
 * or `[!a-z]` one of a set. `\` escapes a character. A pattern without `/` matches the base name.
 * Matching takes O(pattern × path) for any pattern. Pure.
 *
 * Source: POSIX.1-2017 Shell and Utilities, pattern matching notation, plus the shells' `**`.
 */
import { WeirError } from "./errors.ts";

type Token =
  | { readonly kind: "literal"; readonly character: string }
  /** Any sequence of characters, including slashes if `deep` is set. */
  | { readonly kind: "any"; readonly deep: boolean }
  | { readonly kind: "one"; readonly fits: (character: string) => boolean };

/** Longest pattern, in characters. */
export const longestPattern = 1024;

/**
 * Returns a matcher for paths without a leading slash. `isOfPaths` matches the whole path even if
 * the pattern has no `/`.
 * @throws WeirError `InvalidArgument` for an invalid pattern
 */
export function compileGlob(
  pattern: string,
  { isOfPaths = pattern.includes("/") }: { readonly isOfPaths?: boolean } = {},
): (path: string) => boolean {
  const tokens = tokensOf(pattern);
  if (isOfPaths) return (path) => fits(tokens, path);
  return (path) => fits(tokens, path.slice(path.lastIndexOf("/") + 1));
}

/**
 * Returns a function that tells a tree walk whether to enter a directory. It returns false only if
 * no path below that directory can match the pattern.
 * @throws WeirError `InvalidArgument` for an invalid pattern
 */
export function compileGlobAbove(pattern: string): (directory: string) => boolean {
  tokensOf(pattern);
  // A slash inside `[…]` or after a backslash is not a separator. Such patterns cannot simply be
  // split at slashes, so prune nothing.
  if (/[[\\]/.test(pattern)) return () => true;
  const parts = pattern.split("/");
  const deep = parts.findIndex((part) => part.includes("**"));
  const fitting = parts
    .slice(0, deep === -1 ? parts.length - 1 : deep)
    .map((part) => (part === "" ? () => false : compileGlob(part)));
  return (directory) => {
    const names = directory.split("/");
    if (deep === -1 && names.length > fitting.length) return false;
    return names.every((name, i) => fitting[i]?.(name) ?? true);
  };
}

function tokensOf(pattern: string): Token[] {
  if (pattern === "" || pattern.length > longestPattern) {
    throw validationError(pattern, `it has ${pattern.length} characters, expected 1 to 1024`);
  }
  const tokens: Token[] = [];
  let at = 0;
  while (at < pattern.length) {
    const character = pattern[at++]!;
    if (character === "*") {
      const deep = pattern[at] === "*";
      while (pattern[at] === "*") at++;
      // A leading globstar also matches zero directories.
      if (deep && pattern[at] === "/" && isStart(tokens)) {
        at++;
        tokens.push({ kind: "any", deep: true }, { kind: "one", fits: never });
        continue;
      }
      tokens.push({ kind: "any", deep });
    } else if (character === "?") {
      tokens.push({ kind: "one", fits: (each) => each !== "/" });
    } else if (character === "[") {
      const [fits, end] = setAt(pattern, at);
      tokens.push({ kind: "one", fits });
      at = end;
    } else if (character === "\\") {
      if (at === pattern.length) throw validationError(pattern, "it ends with a backslash");
      tokens.push({ kind: "literal", character: pattern[at++]! });
    } else {
      tokens.push({ kind: "literal", character });
    }
  }
  return tokens;
}

/**
 * Marks the token for a slash that follows `**`. Unlike a literal slash, it is a zero-width match
 * at the start of a path component, so that `**` can also match no directory at all.
 */
const never = () => false;

function isStart(tokens: readonly Token[]): boolean {
  const last = tokens.at(-1);
  if (last?.kind === "one") return last.fits === never;
  return last === undefined || (last.kind === "literal" && last.character === "/");
}

/** Parses the set after a `[`. Returns its matcher and the index after the `]`. */
function setAt(pattern: string, from: number): [(character: string) => boolean, number] {
  let at = from;
  const isNegated = pattern[at] === "!" || pattern[at] === "^";
  if (isNegated) at++;
  const ranges: [string, string][] = [];
  // A leading `]` is a member of the set.
  for (let first = true; first || pattern[at] !== "]"; first = false) {
    const low = pattern[at++];
    if (low === undefined) throw validationError(pattern, 'a "[" has no "]"');
    if (pattern[at] === "-" && pattern[at + 1] !== "]" && pattern[at + 1] !== undefined) {
      ranges.push([low, pattern[at + 1]!]);
      at += 2;
    } else {
      ranges.push([low, low]);
    }
  }
  const has = (each: string) => ranges.some(([low, high]) => low <= each && each <= high);
  return [(each) => each !== "/" && has(each) !== isNegated, at + 1];
}

function validationError(pattern: string, reason: string): WeirError {
  const shown = pattern.length > 80 ? `${pattern.slice(0, 80)}…` : pattern;
  return new WeirError("InvalidArgument", `Cannot use the pattern "${shown}": ${reason}`);
}

/** Matches by NFA simulation, tracking all reachable positions in the pattern. */
function fits(tokens: readonly Token[], path: string): boolean {
  let open = new Uint8Array(tokens.length + 1);
  open[0] = 1;
  pass(tokens, open, true);
  for (let i = 0; i < path.length; i++) {
    const character = path[i]!;
    const next = new Uint8Array(tokens.length + 1);
    for (let at = 0; at < tokens.length; at++) {
      if (open[at] === 0) continue;
      const token = tokens[at]!;
      if (token.kind === "any") {
        if (token.deep || character !== "/") next[at] = 1;
      } else if (token.kind === "literal" ? token.character === character : token.fits(character)) {
        next[at + 1] = 1;
      }
    }
    pass(tokens, next, character === "/");
    open = next;
  }
  return open[tokens.length] === 1;
}

/** Adds the positions that are reachable without consuming a character. */
function pass(tokens: readonly Token[], open: Uint8Array, isStartOfName: boolean): void {
  for (let at = 0; at < tokens.length; at++) {
    if (open[at] === 0) continue;
    const token = tokens[at]!;
    const isEnd = token.kind === "one" && token.fits === never;
    if (token.kind === "any" || (isEnd && isStartOfName)) open[at + 1] = 1;
  }
}
