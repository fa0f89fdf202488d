/** Parses users and groups given as numeric ids or as names known to this machine. */
import { WeirError } from "../lib/errors.ts";
import { readUserFiles, type Users, usersOf } from "../lib/os/user-files.ts";
import type { Caller } from "../rpc/protocol/namespace.ts";
import { maxId } from "../rpc/protocol/users.ts";

/** Reads this machine's users and groups. */
export async function localUsers(): Promise<Users> {
  return usersOf(await readUserFiles());
}

/** Returns this machine's user names by uid. The map is empty if they cannot be read. */
export async function localUserNames(): Promise<Map<number, string>> {
  const uids = await localUsers().then(
    ({ uidOfName }) => [...uidOfName],
    () => [],
  );
  // Of several names for one uid, the first wins.
  return new Map(uids.reverse().map(([name, uid]) => [uid, name]));
}

/** Parses chown(1) syntax: `USER`, `USER:GROUP`, `:GROUP`, or `USER:` for the primary group. */
export function parseOwnership(
  text: string,
  users: Users,
): { readonly uid: number | undefined; readonly gid: number | undefined } {
  const colon = text.indexOf(":");
  const user = colon < 0 ? text : text.slice(0, colon);
  const group = colon < 0 ? undefined : text.slice(colon + 1);
  if (user === "" && (group ?? "") === "") {
    throw invalid(text, "expected USER, USER:GROUP or :GROUP");
  }
  const uid = user === "" ? undefined : parseUser(user, users);
  if (group !== "") return { uid, gid: group === undefined ? undefined : parseGroup(group, users) };
  const own = users.groups.get(uid!);
  if (own === undefined) throw invalid(text, `this machine does not know the group of "${user}"`);
  return { uid, gid: own.gid };
}

/**
 * Converts a group name or number to a gid. As in chgrp(1), the text is first looked up as a name,
 * even if it consists only of digits.
 * @throws WeirError `InvalidArgument` for an unknown name
 */
export function parseGroup(text: string, users: Users): number {
  return users.gidOfName.get(text) ?? numberOf(text) ?? fail(text, "group");
}

function parseUser(text: string, users: Users): number {
  return users.uidOfName.get(text) ?? numberOf(text) ?? fail(text, "user");
}

/**
 * Parses `USER` or `USER:GROUP[,GROUP…]`. If no groups are given, the user's groups on this machine
 * are used.
 */
export function parseCaller(text: string, users: Users): Caller {
  const [user = "", groups] = text.split(":", 2);
  const uid = parseUser(user, users);
  if (groups !== undefined) {
    const [gid, ...supplementary] = groups.split(",").map((group) => parseGroup(group, users));
    return { uid, gid: gid!, groups: supplementary };
  }
  const known = users.groups.get(uid);
  if (known === undefined) {
    throw invalid(
      text,
      `this machine does not know the groups of "${user}", expected ${user}:GID[,GID…]`,
    );
  }
  return { uid, ...known };
}

function numberOf(text: string): number | undefined {
  return /^\d{1,10}$/.test(text) && Number(text) <= maxId ? Number(text) : undefined;
}

function fail(text: string, what: "user" | "group"): never {
  throw invalid(
    text,
    `this machine knows no such ${what}, expected a name or a number up to ${maxId}`,
  );
}

function invalid(text: string, reason: string): WeirError {
  return new WeirError("InvalidArgument", `Cannot use "${text}": ${reason}`);
}
