/** Reads users and groups from passwd(5) and group(5). Other sources, such as LDAP, are ignored. */
import { readFile } from "node:fs/promises";
import { addToGroup } from "../collections/groups.ts";

/** The groups of one user. */
export interface UserGroups {
  readonly gid: number;
  /** Supplementary groups in ascending order. */
  readonly groups: readonly number[];
}

/** Text of passwd(5) and of group(5). */
export interface UserFiles {
  readonly passwd: string;
  readonly group: string;
}

export interface Users {
  /** uid → groups. */
  readonly groups: ReadonlyMap<number, UserGroups>;
  readonly uidOfName: ReadonlyMap<string, number>;
  readonly gidOfName: ReadonlyMap<string, number>;
}

/** @throws the system error if either file cannot be read */
export async function readUserFiles(): Promise<UserFiles> {
  const [passwd, group] = await Promise.all(
    ["/etc/passwd", "/etc/group"].map((file) => readFile(file, "utf8")),
  );
  return { passwd: passwd!, group: group! };
}

/** Parses both files. Like getpwent(3), skips malformed lines. The first duplicate wins. */
export function usersOf({ passwd, group }: UserFiles): Users {
  const gidOfName = new Map<string, number>();
  const gidsOfMember = new Map<string, number[]>();
  for (const [name, , gidText, members = ""] of fieldsOf(group)) {
    const gid = idOf(gidText);
    if (gid === undefined) continue;
    if (!gidOfName.has(name!)) gidOfName.set(name!, gid);
    for (const member of members.split(",")) {
      addToGroup(gidsOfMember, member, gid);
    }
  }
  const uidOfName = new Map<string, number>();
  const groups = new Map<number, UserGroups>();
  for (const [name, , uidText, gidText] of fieldsOf(passwd)) {
    const [uid, gid] = [idOf(uidText), idOf(gidText)];
    if (uid === undefined || gid === undefined) continue;
    if (!uidOfName.has(name!)) uidOfName.set(name!, uid);
    if (groups.has(uid)) continue;
    const supplementary = new Set(gidsOfMember.get(name!));
    supplementary.delete(gid);
    groups.set(uid, { gid, groups: [...supplementary].sort((a, b) => a - b) });
  }
  return { groups, uidOfName, gidOfName };
}

function fieldsOf(text: string): string[][] {
  return text.split("\n").map((line) => line.split(":"));
}

function idOf(text: string | undefined): number | undefined {
  return text !== undefined && /^\d{1,10}$/.test(text) ? Number(text) : undefined;
}
