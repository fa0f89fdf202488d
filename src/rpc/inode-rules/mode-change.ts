/**
 * Parses and applies chmod(1) modes: an octal number, or clauses such as `u+rwX,g-w,o=`. Pure.
 * Source: chmod in the Shell and Utilities volume of POSIX.1-2017.
 */
import { WeirError } from "../../lib/errors.ts";
import { type Infer, list, optional, struct, unsigned, word } from "../../lib/codec/schema.ts";

/** User classes: u, g and o are bits 2, 1 and 0. */
const whoBits: Readonly<Record<string, number>> = { u: 4, g: 2, o: 1, a: 7 };
/** Permissions: x, w and r are bits 0 to 2, X is bit 3, s is bit 4 and t is bit 5. */
const permissionBits: Readonly<Record<string, number>> = { r: 4, w: 2, x: 1, X: 8, s: 16, t: 32 };
const shiftOf = { u: 6, g: 3, o: 0 } as const;

const clause = struct({
  /** A mask of `whoBits`, 1 to 7. */
  who: unsigned(),
  operation: word("add", "remove", "set"),
  /** A mask of `permissionBits`, 0 to 63. */
  permissions: unsigned(),
  /** Whose current permissions to copy, such as "u" in `g=u`. If set, `permissions` is ignored. */
  copied: optional(word("u", "g", "o")),
});
type Clause = Infer<typeof clause>;

export const modeChange = struct({
  /** An absolute mode, 0 to 0o7777. If set, `clauses` is empty. */
  absolute: optional(unsigned()),
  /** Applied in order. */
  clauses: list(clause),
});
export type ModeChange = Infer<typeof modeChange>;

const clausePattern = /^([ugoa]*)((?:[-+=](?:[rwxXst]*|[ugo]))+)$/;
const actionPattern = /([-+=])([rwxXst]*|[ugo])(?=$|[-+=])/g;
const operations = { "+": "add", "-": "remove", "=": "set" } as const;

/**
 * Parses a chmod(1) mode. A clause without a class applies to all classes, ignoring the umask.
 * @throws WeirError `InvalidArgument`
 */
export function parseModeChange(text: string): ModeChange {
  if (/^[0-7]{1,4}$/.test(text)) return { absolute: parseInt(text, 8), clauses: [] };
  const clauses: Clause[] = [];
  for (const part of text.split(",")) {
    const [, who, actions] = clausePattern.exec(part) ?? [];
    if (who === undefined || actions === undefined) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot use mode "${text}": expected octal digits such as 755, or clauses such as u+rwX,g-w`,
      );
    }
    let bits = 0;
    for (const each of who === "" ? "a" : who) bits |= whoBits[each]!;
    for (const [, sign, what] of actions.matchAll(actionPattern)) {
      const operation = operations[sign as keyof typeof operations];
      if (what === "u" || what === "g" || what === "o") {
        clauses.push({ who: bits, operation, permissions: 0, copied: what });
        continue;
      }
      let permissions = 0;
      for (const each of what!) permissions |= permissionBits[each]!;
      clauses.push({ who: bits, operation, permissions, copied: undefined });
    }
  }
  return { absolute: undefined, clauses };
}

/** Returns the reason why an untrusted mode change is invalid, or undefined. */
export function validateModeChange({ absolute, clauses }: ModeChange): string | undefined {
  if (absolute !== undefined && absolute > 0o7777) return `mode ${absolute}, expected 0 to 4095`;
  if (clauses.length > 64) return `${clauses.length} clauses, expected at most 64`;
  const wrong = clauses.find(({ who, permissions }) => who < 1 || who > 7 || permissions > 63);
  return (
    wrong &&
    `a clause with classes ${wrong.who} and permissions ${wrong.permissions}, expected 1 to 7 and 0 to 63`
  );
}

/** Applies `change` to `mode` and returns the new mode (0 to 0o7777). */
export function changedMode(change: ModeChange, mode: number, isDirectory: boolean): number {
  if (change.absolute !== undefined) return change.absolute;
  let now = mode;
  for (const each of change.clauses) now = changedByClause(each, now, isDirectory);
  return now;
}

function changedByClause(
  { who, operation, permissions, copied }: Clause,
  mode: number,
  isDirectory: boolean,
): number {
  let requested = permissions & 7;
  if (copied !== undefined) requested = (mode >> shiftOf[copied]) & 7;
  // X applies only to directories and to files that already have an execute bit.
  else if ((permissions & 8) !== 0 && (isDirectory || (mode & 0o111) !== 0)) requested |= 1;
  let bits = 0;
  let reached = 0;
  if ((who & 4) !== 0) {
    bits |= requested << 6;
    reached |= 0o700;
    if ((permissions & 16) !== 0) bits |= 0o4000;
  }
  if ((who & 2) !== 0) {
    bits |= requested << 3;
    reached |= 0o070;
    if ((permissions & 16) !== 0) bits |= 0o2000;
  }
  if ((who & 1) !== 0) {
    bits |= requested;
    reached |= 0o007;
  }
  if ((who & 1) !== 0 && (permissions & 32) !== 0) bits |= 0o1000;
  if (operation === "add") return mode | bits;
  if (operation === "remove") return mode & ~bits;
  // The `=` operator clears setuid and setgid only on files. Clearing a directory's setgid bit
  // would silently stop new files from inheriting its group.
  const special = isDirectory ? 0 : ((who & 4) !== 0 ? 0o4000 : 0) | ((who & 2) !== 0 ? 0o2000 : 0);
  return (mode & ~(reached | special | (who === 7 ? 0o1000 : 0))) | bits;
}
