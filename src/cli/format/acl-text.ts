/** Parses, formats and edits POSIX ACLs like getfacl(1) and setfacl(1), with numeric ids. */
import { WeirError } from "../../lib/errors.ts";
import {
  type Acl,
  type AclEntry,
  validateAcl,
  type AclTag,
  aclTags,
  isNamed,
} from "../../rpc/inode-rules/acl.ts";

/** One parsed ACL entry. An entry that is to be removed has no `permissions`. */
interface ParsedEntry {
  readonly isDefault: boolean;
  readonly tag: AclTag;
  readonly id: number | undefined;
  readonly permissions: number | undefined;
}

/** Entries for an inode's access ACL and default ACL. */
export interface AclChange {
  readonly access: readonly AclEntry[];
  readonly defaults: readonly AclEntry[];
}

const words: Readonly<Record<string, { readonly plain: AclTag; readonly named?: AclTag }>> = {
  user: { plain: "userObj", named: "user" },
  group: { plain: "groupObj", named: "group" },
  mask: { plain: "mask" },
  other: { plain: "other" },
};
const wordOf: Readonly<Record<AclTag, string>> = {
  userObj: "user",
  user: "user",
  groupObj: "group",
  group: "group",
  mask: "mask",
  other: "other",
};

/**
 * Parses setfacl(1) entries such as `u:1000:rw,g::r,d:o::-`, separated by commas or newlines. With
 * `isRemoval` they have no permissions. With `isDefault` they all go to the default ACL.
 * @throws WeirError `InvalidArgument`, naming the invalid entry
 */
export function parseAclText(
  text: string,
  options: { readonly isDefault: boolean; readonly isRemoval: boolean },
): AclChange {
  const parsed = text
    .split(/[,\n]/)
    .map((each) => each.replace(/#.*/, "").trim())
    .filter((each) => each !== "")
    .map((each) => parseEntry(each, options));
  if (parsed.length === 0) throw invalidEntry(text, "it has no entries");
  const entriesFor = (isDefault: boolean) =>
    parsed
      .filter((each) => each.isDefault === isDefault)
      .map(({ tag, id, permissions = 0 }) => ({
        tag,
        ...(id === undefined ? {} : { id }),
        permissions,
      }));
  return { access: entriesFor(false), defaults: entriesFor(true) };
}

function parseEntry(
  text: string,
  options: { readonly isDefault: boolean; readonly isRemoval: boolean },
): ParsedEntry {
  const fields = text.split(":").map((field) => field.trim());
  const hasDefaultPrefix = isShortFor(fields[0]!, "default") && fields.length > 1;
  if (hasDefaultPrefix) fields.shift();
  const word = Object.keys(words).find((each) => isShortFor(fields[0]!, each));
  if (word === undefined) throw invalidEntry(text, "expected user, group, mask or other");
  const { plain, named } = words[word]!;
  const qualifier = fields[1] ?? "";
  // The `mask` and `other` entries have no id, so they may omit that field: `m:rx` means `m::rx`.
  const hasQualifier = named !== undefined || fields.length > 2 || options.isRemoval;
  if (hasQualifier && named === undefined && qualifier !== "") {
    throw invalidEntry(text, `"${word}" does not take an id`);
  }
  const shown = fields.slice(hasQualifier ? 2 : 1);
  if (shown.length > 1 || (options.isRemoval ? shown.length > 0 : shown.length === 0)) {
    const form = options.isRemoval ? "without permissions" : "with permissions";
    throw invalidEntry(text, `expected an entry ${form}`);
  }
  const id = hasQualifier && qualifier !== "" ? parseId(text, qualifier) : undefined;
  return {
    isDefault: options.isDefault || hasDefaultPrefix,
    tag: id === undefined ? plain : named!,
    id,
    permissions: shown[0] === undefined ? undefined : parsePermissions(text, shown[0]),
  };
}

/** Returns whether `text` is the whole word or its first letter. */
function isShortFor(text: string, word: string): boolean {
  return text !== "" && (text === word || text === word[0]);
}

function parseId(entry: string, text: string): number {
  const id = Number(text);
  if (/^\d+$/.test(text) && id < 0xffff_ffff) return id;
  throw invalidEntry(entry, `"${text}" is not a numeric user or group id`);
}

function parsePermissions(entry: string, text: string): number {
  if (/^[0-7]$/.test(text)) return Number(text);
  if (!/^[rwx-]{1,3}$/.test(text)) {
    throw invalidEntry(entry, `invalid permissions "${text}", expected r, w, x and -, or 0 to 7`);
  }
  const bit = (letter: string, value: number) => (text.includes(letter) ? value : 0);
  return bit("r", 4) | bit("w", 2) | bit("x", 1);
}

function invalidEntry(text: string, reason: string): WeirError {
  return new WeirError("InvalidArgument", `Cannot use the access entry "${text}": ${reason}`);
}

/** Formats an ACL, adding the effective permissions where the mask restricts an entry. */
export function aclLines(acl: Acl, prefix = ""): string[] {
  const mask = acl.find(({ tag }) => tag === "mask")?.permissions ?? 7;
  return acl.map(({ tag, id, permissions }) => {
    const line = `${prefix}${wordOf[tag]}:${id ?? ""}:${permissionsText(permissions)}`;
    const isMasked = isNamed(tag) || tag === "groupObj";
    const effective = permissions & mask;
    if (!isMasked || effective === permissions) return line;
    return `${line}\t#effective:${permissionsText(effective)}`;
  });
}

function permissionsText(permissions: number): string {
  return `${permissions & 4 ? "r" : "-"}${permissions & 2 ? "w" : "-"}${permissions & 1 ? "x" : "-"}`;
}

function isSame(a: AclEntry, b: AclEntry): boolean {
  return a.tag === b.tag && a.id === b.id;
}

/**
 * Adds or replaces entries. Unless `keepsMask` is set or a mask entry is given, the mask becomes
 * the union of the permissions of all groups and named users.
 */
export function withEntries(acl: Acl, entries: readonly AclEntry[], keepsMask: boolean): Acl {
  const others = acl.filter((each) => !entries.some((entry) => isSame(entry, each)));
  const setsMask = entries.some(({ tag }) => tag === "mask");
  return masked([...others, ...entries], keepsMask || setsMask);
}

/** Removes entries. @throws WeirError `InvalidArgument` if one of them is not in the ACL */
export function withoutEntries(acl: Acl, entries: readonly AclEntry[], keepsMask: boolean): Acl {
  for (const entry of entries) {
    if (acl.some((each) => isSame(entry, each))) continue;
    throw invalidEntry(`${wordOf[entry.tag]}:${entry.id ?? ""}`, "the list has no such entry");
  }
  const others = acl.filter((each) => !entries.some((entry) => isSame(entry, each)));
  return masked(others, keepsMask);
}

/** Returns the entries for the owner, the owning group and others. */
export function baseEntries(acl: Acl): Acl {
  return acl.filter(({ tag }) => !isNamed(tag) && tag !== "mask");
}

function masked(entries: Acl, keepsMask: boolean): Acl {
  const bounded = entries.filter(({ tag }) => isNamed(tag) || tag === "groupObj");
  const needsMask = bounded.some(({ tag }) => isNamed(tag));
  const hasMask = entries.some(({ tag }) => tag === "mask");
  let all = entries;
  if ((needsMask || hasMask) && !(keepsMask && hasMask)) {
    const permissions = bounded.reduce((sum, each) => sum | each.permissions, 0);
    all = [...entries.filter(({ tag }) => tag !== "mask"), { tag: "mask", permissions }];
  }
  const rankOf = ({ tag, id }: AclEntry) => aclTags.indexOf(tag) * 2 ** 32 + (id ?? 0);
  const sorted = [...all].sort((a, b) => rankOf(a) - rankOf(b));
  const problem = validateAcl(sorted);
  if (problem === undefined) return sorted;
  throw new WeirError("InvalidArgument", `Cannot build the access control list: ${problem}`);
}
