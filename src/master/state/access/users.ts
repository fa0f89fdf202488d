/** Commands for users and tokens. A token is valid only while its user's row lists it. */
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { differsBeyondGroups, maxId, type User } from "../../../rpc/protocol/users.ts";
import { isAccessKeyId, userNameOf } from "../../../security/principal.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, refuse } from "../context/context.ts";
import { derivedIdKey, userKey } from "../core/keys.ts";
import { type Account, account, derivedId } from "../core/model.ts";
import { workersOf } from "../core/queries.ts";

const validName = /^\w[\w.-]{0,63}$/;
/**
 * The number of groups is limited because a user's token lists them all and must fit in an HTTP
 * header.
 */
const maxUserGroups = 256;
export const maxTokensPerUser = 256;
/** Tokens from single sign-on count separately, and so do those of browsers and of devices. */
export const maxLoginsPerFlow = 64;

export function accountOf(reader: PointReader, name: string): Account | undefined {
  return validName.test(name) ? reader.read(account, userKey(name)) : undefined;
}

export function addUser(context: Context, { user }: CommandOf<"addUser">): void {
  checkUser(context, user);
  if (accountOf(context.state, user.name) !== undefined) refuse("AlreadyExists", "the user exists");
  put(context, { user, tokens: [], addedAt: context.position });
}

/**
 * Returns the id, such as "uid 998", that would give the user access to all files that a worker has
 * stored in a local UFS. A worker that is root gives each file its real owner.
 */
export function sharedIdOf(user: User, worker: Pick<User, "uid" | "gid">): string | undefined {
  if (user.role === "admin" || worker.uid === 0) return undefined;
  if (user.uid === worker.uid) return `uid ${worker.uid}`;
  return [user.gid, ...user.groups].includes(worker.gid) ? `gid ${worker.gid}` : undefined;
}

function checkUser(context: Context, user: User): void {
  const { name, role, uid, gid, groups } = user;
  if (!validName.test(name)) {
    refuse("InvalidArgument", 'expected a name of 1 to 64 letters, digits, "_", "." or "-"');
  }
  if (groups.length > maxUserGroups || [uid, gid, ...groups].some((id) => id > maxId)) {
    refuse("InvalidArgument", `expected ids up to ${maxId} and at most ${maxUserGroups} groups`);
  }
  if (uid === 0 && role !== "admin") refuse("InvalidArgument", "only an admin may have uid 0");
  // This includes removed workers, whose files stay in the UFS.
  for (const worker of workersOf(context.state)) {
    const id = worker.hasRunAs?.map((ids) => sharedIdOf(user, ids)).find(Boolean);
    if (id === undefined) continue;
    refuse(
      "InvalidArgument",
      `only an admin may have ${id}, because worker ${worker.id} has run as it. Hint: choose another id`,
    );
  }
}

export function removeUser(context: Context, { name }: CommandOf<"removeUser">): void {
  requireAccount(context, name);
  context.state.delete(userKey(name));
}

/** Adds a token, and deletes the user's expired ones. */
export function addToken(context: Context, { name, token, nowMs }: CommandOf<"addToken">): void {
  const found = requireAccount(context, name);
  // Workers treat the holder of any S3 key as a gateway.
  if (found.user.role === "notifier" && isAccessKeyId(token.id)) {
    refuse("InvalidArgument", "a notifier cannot use the S3 API. Hint: see weir token create");
  }
  const live = found.tokens.filter(({ expiresAtMs }) => expiresAtMs > nowMs);
  const count = live.filter(({ login }) => login === undefined).length;
  if (count >= maxTokensPerUser) {
    refuse("QuotaExceeded", `the user has ${count} tokens. Hint: see weir token revoke`);
  }
  put(context, { ...found, tokens: [...live, token] });
}

/** Adds a token from single sign-on. At the limit, it replaces the least recently renewed one. */
export function addLogin(context: Context, command: CommandOf<"addLogin">): void {
  const { user, subject, token, nowMs } = command;
  const found: Account =
    subject === undefined
      ? requireAccount(context, user.name)
      : (accountOf(context.state, user.name) ?? {
          user,
          tokens: [],
          subject,
          addedAt: context.position,
        });
  if (
    found.subject !== subject ||
    (subject === undefined && differsBeyondGroups(found.user, user))
  ) {
    refuse("AlreadyExists", "the name belongs to another user");
  }
  const updated = withUser(context, found, user);
  if (subject !== undefined && command.derivedId !== undefined) {
    reserveId(context, command.derivedId, subject);
  }
  const live = updated.tokens.filter(({ expiresAtMs }) => expiresAtMs > nowMs);
  const surplus = live
    .filter(({ login }) => login !== undefined && login.flow === token.login?.flow)
    .sort((a, b) => b.login!.renewedAtMs - a.login!.renewedAtMs)
    .slice(maxLoginsPerFlow - 1);
  put(context, { ...updated, tokens: [...live.filter((each) => !surplus.includes(each)), token] });
}

/** A derived id has only 30 bits, so subjects can collide, by chance or by choice. */
function reserveId({ state }: Context, id: number, subject: string): void {
  const owner = state.read(derivedId, derivedIdKey(id))?.subject;
  if (owner === undefined) state.write(derivedId, derivedIdKey(id), { id, subject });
  else if (owner !== subject) {
    const hint = `Hint: an admin can map the subject of "${subject}" in security.oidc.localUsers`;
    refuse("AlreadyExists", `id ${id} was given to another user. ${hint}`);
  }
}

export function revokeAllTokens(context: Context, { id }: CommandOf<"revokeAllTokens">): void {
  const found = accountOf(context.state, userNameOf(id));
  if (found?.tokens.some((each) => each.id === id)) put(context, { ...found, tokens: [] });
}

export function updateLogin(context: Context, command: CommandOf<"updateLogin">): void {
  const found = requireAccount(context, userNameOf(command.id));
  const { id, login, groups = found.user.groups } = command;
  if (!found.tokens.some((each) => each.id === id)) refuse("NotFound", "the token was revoked");
  const tokens = found.tokens.map((each) => (each.id === id ? { ...each, login } : each));
  put(context, withUser(context, { ...found, tokens }, { ...found.user, groups }));
}

/**
 * Applies current claims to a user of single sign-on. Tokens survive only a change of groups,
 * because gateways and clients take the role and the other ids from a token's text.
 */
function withUser(context: Context, found: Account, user: User): Account {
  if (found.subject === undefined) return found;
  checkUser(context, user);
  if (differsBeyondGroups(found.user, user)) return { ...found, user, tokens: [] };
  return { ...found, user };
}

export function revokeToken(context: Context, { id }: CommandOf<"revokeToken">): void {
  const found = accountOf(context.state, userNameOf(id));
  if (found?.tokens.some((token) => token.id === id) !== true) {
    refuse("NotFound", "there is no such token. Hint: see weir token ls");
  }
  put(context, { ...found, tokens: found.tokens.filter((token) => token.id !== id) });
}

function requireAccount({ state }: Context, name: string): Account {
  return accountOf(state, name) ?? refuse("NotFound", "there is no such user");
}

function put({ state }: Context, value: Account): void {
  state.write(account, userKey(value.user.name), value);
}
