/** Keeps a worker from joining under a user's ids. `checkUser` covers the opposite order. */
import { decode } from "../../lib/codec/schema.ts";
import { WeirError } from "../../lib/errors.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import type { StateReader } from "../metastore/types.ts";
import { sharedIdOf } from "../state/access/users.ts";
import { userRange } from "../state/core/keys.ts";
import { account } from "../state/core/model.ts";

const pageSize = 500;

/** @throws WeirError `ConfigInvalid` if a user who is no admin has the worker's uid or gid */
export async function requireOwnAccount(
  reader: StateReader,
  { uuid, runsAs }: Pick<CommandOf<"registerWorker">, "uuid" | "runsAs">,
): Promise<void> {
  if (runsAs === undefined) return;
  for (let after: string | undefined; ; ) {
    const rows = await reader.iterate(userRange(after), pageSize);
    for (const [key, value] of rows) {
      const { user } = decode(account, value, key);
      after = user.name;
      const id = sharedIdOf(user, runsAs);
      if (id === undefined) continue;
      throw new WeirError(
        "ConfigInvalid",
        `Cannot register worker "${uuid}": it runs as ${id}, which user "${user.name}" has. Hint: run it under an account of its own, or remove that user`,
      );
    }
    if (rows.length < pageSize) return;
  }
}
