/**
 * The Weir user of a Dataset's volume, and its token. The token's Secret is in the cluster's
 * namespace, where a team can neither read it nor point the privileged mount at servers of its own.
 */
import type { WeirClient } from "../../../client/client.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { UserInfo } from "../../../rpc/protocol/users.ts";
import { undefinedIfNotFound } from "../../client.ts";
import type { Admin } from "../admin.ts";
import type { OperatorContext } from "../resource.ts";
import { isSameUser, renewSecret } from "../volume-secret.ts";
import { type Identity, isForeignUser, userOf } from "./identity.ts";
import { isOwned, namesOf, nameTaken, requireOwned } from "./volume.ts";

/** @throws WeirError `AlreadyExists` if the name is taken, or another namespace has the uid */
export async function ensureUser(client: WeirClient, dataset: Identity): Promise<UserInfo> {
  const user = userOf(dataset);
  const users = await client.users.list();
  if (users.some((each) => each.uid === user.uid && isForeignUser(each, dataset.namespace))) {
    throw new WeirError(
      "AlreadyExists",
      `Cannot use the uid ${user.uid}: a Dataset of another namespace has it. Hint: choose another owner`,
    );
  }
  const existing = users.find(({ name }) => name === user.name);
  if (existing === undefined) await client.users.add(user);
  else if (!isSameUser(existing, user)) throw nameTaken(`Weir user "${user.name}"`);
  return existing ?? { ...user, tokens: [] };
}

/** Keeps a valid token and the cluster's current CAs and addresses in the volume's Secret. */
export async function ensureToken(
  context: OperatorContext,
  admin: Admin,
  dataset: Identity,
): Promise<void> {
  const { core } = context.kubernetes;
  const names = namesOf(dataset);
  const secret = await core.readNamespacedSecret(names.secret).catch(undefinedIfNotFound);
  requireOwned(dataset, secret);
  const user = await ensureUser(admin.client, dataset);
  const metadata = { ...names.secret, labels: names.labels };
  await renewSecret(context, admin, { secret, metadata, user });
}

async function findUser(client: WeirClient, dataset: Identity) {
  return (await client.users.list()).find((each) => isSameUser(each, userOf(dataset)));
}

/** Ends all access through the volume. The user stays, so that open files survive until renewal. */
export async function revokeTokens(client: WeirClient, dataset: Identity): Promise<void> {
  const user = await findUser(client, dataset);
  for (const { id } of user?.tokens ?? []) await client.users.revokeToken(id);
}

export async function removeUser(client: WeirClient, dataset: Identity): Promise<void> {
  const user = await findUser(client, dataset);
  if (user !== undefined) await client.users.remove(user.name);
}

export async function removeSecret(context: OperatorContext, dataset: Identity): Promise<void> {
  const { core } = context.kubernetes;
  const { secret } = namesOf(dataset);
  if (isOwned(dataset, await core.readNamespacedSecret(secret).catch(undefinedIfNotFound))) {
    await core.deleteNamespacedSecret(secret).catch(undefinedIfNotFound);
  }
}
