/** Keeps a worker from joining under a user's ids. `checkUser` covers the opposite order. */
import { WeirError } from "../../lib/errors.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import type { StateReader } from "../metastore/types.ts";
import { sharedIdOf } from "../state/access/users.ts";
import { allAccounts } from "../auth/accounts.ts";

/** @throws WeirError `ConfigInvalid` if a user who is no admin has the worker's uid or gid */
export async function requireOwnAccount(
  reader: StateReader,
  { uuid, runsAs }: Pick<CommandOf<"registerWorker">, "uuid" | "runsAs">,
): Promise<void> {
  if (runsAs === undefined) return;
  for await (const { user } of allAccounts(reader)) {
    const id = sharedIdOf(user, runsAs);
    if (id === undefined) continue;
    throw new WeirError(
      "ConfigInvalid",
      `Cannot register worker "${uuid}": it runs as ${id}, which user "${user.name}" has. Hint: run it under an account of its own, or remove that user`,
    );
  }
}
