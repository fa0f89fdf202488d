/** Commands for join tokens and joined hosts. */
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import {
  joinedHost,
  type JoinedHost,
  type StoredJoinToken,
  storedJoinTokens,
} from "../../../rpc/protocol/hosts.ts";
import { hostNamePattern } from "../../../security/joining/join-token.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, refuse } from "../context/context.ts";
import { hostKey, joinTokensKey } from "../core/keys.ts";
import { addRevocations, revocationsOf } from "./revocations.ts";

const maxJoinTokens = 256;

export function joinTokensOf(reader: PointReader): readonly StoredJoinToken[] {
  return reader.read(storedJoinTokens, joinTokensKey) ?? [];
}

export function hostOf(reader: PointReader, name: string): JoinedHost | undefined {
  return hostNamePattern.test(name) ? reader.read(joinedHost, hostKey(name)) : undefined;
}

/** Ended tokens stay until their space is needed, so that their holders learn why they fail. */
export function addJoinToken({ state }: Context, command: CommandOf<"addJoinToken">): void {
  const tokens = [...joinTokensOf(state), command.token];
  if (tokens.length > maxJoinTokens) {
    const ended = tokens.findIndex((each) => each.isRevoked || each.expiresAtMs <= command.nowMs);
    if (ended < 0) {
      refuse("QuotaExceeded", `${maxJoinTokens} are valid. Hint: see weir join-token revoke`);
    }
    tokens.splice(ended, 1);
  }
  state.write(storedJoinTokens, joinTokensKey, tokens);
}

export function revokeJoinTokens({ state }: Context, { ids }: CommandOf<"revokeJoinTokens">): void {
  const tokens = joinTokensOf(state);
  if (!ids.every((id) => tokens.some((each) => each.id === id))) {
    refuse("NotFound", "there is no such token. Hint: see weir join-token ls");
  }
  const revoked = tokens.map((each) =>
    ids.includes(each.id) ? { ...each, isRevoked: true } : each,
  );
  state.write(storedJoinTokens, joinTokensKey, revoked);
}

export function addHostKeys({ state }: Context, command: CommandOf<"addHostKeys">): void {
  const { name, address, keys, joining } = command;
  if (!hostNamePattern.test(name)) refuse("InvalidArgument", "the name is invalid");
  const revoked = new Set(revocationsOf(state).map(({ id }) => id));
  if (keys.some(({ id }) => revoked.has(id))) refuse("Stale", "the host's key was revoked");
  const known = hostOf(state, name);
  const kept = known?.keys.filter(({ id }) => !revoked.has(id)) ?? [];
  const added = keys.filter(({ id, role }) => !kept.some((k) => k.id === id && k.role === role));
  if (joining !== undefined) {
    // The leader has checked the token, but a revocation may have been logged since.
    if (joinTokensOf(state).find(({ id }) => id === joining.token)?.isRevoked !== false) {
      refuse("Unauthenticated", "the token was revoked");
    }
    const proven = [joining.provenId, ...keys.map(({ id }) => id)];
    const isOwner = kept.length === 0 || kept.some(({ id }) => proven.includes(id));
    if (!isOwner || added.some(({ role }) => kept.some((each) => each.role === role))) {
      refuse(
        "AlreadyExists",
        `the host at ${known!.address} has that name. Hint: choose another with --name, or ` +
          `if this host replaces that one, run weir host remove ${name} on a master`,
      );
    }
  }
  const revision = known?.revision ?? 0;
  state.write(joinedHost, hostKey(name), { name, address, keys: [...kept, ...added], revision });
}

export function setHostRevision({ state }: Context, command: CommandOf<"setHostRevision">): void {
  const host = hostOf(state, command.name) ?? refuse("NotFound", "there is no such host");
  state.write(joinedHost, hostKey(host.name), { ...host, revision: command.revision });
}

export function removeHost(context: Context, { name, atMs }: CommandOf<"removeHost">): void {
  const host =
    hostOf(context.state, name) ??
    refuse("NotFound", "there is no such host. Hint: see weir host ls");
  const revocations = host.keys.map(({ id, role }) => ({
    id,
    atMs,
    reason: `${role} of the removed host ${name}`,
  }));
  addRevocations(context, { kind: "addRevocations", revocations, unless: undefined });
  context.state.delete(hostKey(name));
}
