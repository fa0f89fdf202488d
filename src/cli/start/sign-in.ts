/**
 * Creates links that sign the administrator in to the dashboard. The token is in the URL's
 * fragment, which browsers do not send to servers or proxies.
 */
import { existsSync, fstatSync } from "node:fs";
import { join } from "node:path";
import type { Users } from "../../client/admin/users.ts";
import type { Config } from "../../lib/config/config.ts";
import type { Layout } from "../../lib/config/local-layout.ts";
import { undefinedOn } from "../../lib/errors.ts";
import { replaceFile } from "../../lib/os/private-files.ts";
import { readTextFile } from "../../lib/user-text.ts";
import type { UserInfo } from "../../rpc/protocol/users.ts";
import { isAccessKeyId } from "../../security/principal.ts";
import type { CliContext } from "../context.ts";

/** The admin user that dashboard sign-in links authenticate as. */
const userName = "weir-owner";
export const linkTtlMs = 7 * 86_400_000;

export function signInLink(url: string, token: string | undefined): string {
  return `${url.replace(/\/+$/, "")}/${token === undefined ? "" : `#token=${token}`}`;
}

/**
 * Returns the admin user that owns sign-in links and S3 keys created without a user name. Creates
 * that user if necessary.
 */
export async function ensureOwner(users: Users): Promise<Pick<UserInfo, "name" | "tokens">> {
  const owner = (await users.list()).find(({ name }) => name === userName);
  if (owner !== undefined) return owner;
  const ids = { uid: process.getuid?.() ?? 0, gid: process.getgid?.() ?? 0, groups: [] };
  await users.add({ name: userName, role: "admin", ...ids }).catch(undefinedOn("AlreadyExists"));
  return { name: userName, tokens: [] };
}

/**
 * Creates an admin token for a sign-in link, and revokes older ones except the newest `keep`. For a
 * local cluster, also saves the token in the state directory, so that a link is still available
 * when the masters have no quorum and cannot issue tokens.
 */
export async function createOwnerToken(
  context: CliContext,
  config: Config,
  { keep, ttlMs, layout }: { keep: number; ttlMs: number; layout: Layout | undefined },
): Promise<string> {
  const client = await context.connect(config);
  const { users } = client;
  try {
    const links = (await ensureOwner(users)).tokens.filter(({ id }) => !isAccessKeyId(id));
    for (const { id } of links.toReversed().slice(keep)) {
      await users.revokeToken(id).catch(undefinedOn("NotFound"));
    }
    const { token } = await users.createToken(userName, { ttlMs });
    if (layout !== undefined) saveToken(layout, token);
    return token;
  } finally {
    await client.close();
  }
}

/** Returns the latest token of a local cluster. It may have expired. */
export function savedOwnerToken(layout: Layout): string | undefined {
  return existsSync(tokenFile(layout)) ? readTextFile(tokenFile(layout)) : undefined;
}

/** Whether a stream goes to a regular file that every user may read. */
export function isWorldReadableFile({ fd }: CliContext["stdout"]): boolean {
  const stat = fd === undefined ? undefined : fstatSync(fd);
  return stat !== undefined && stat.isFile() && (stat.mode & 0o004) !== 0;
}

function saveToken(layout: Layout, token: string): void {
  try {
    replaceFile(tokenFile(layout), token);
  } catch {
    // Ignore the failure. The token works even if it is not saved, and a full disk must not keep
    // the administrator out of the dashboard.
  }
}

function tokenFile(layout: Layout): string {
  return join(layout.state, "owner-token");
}
