/** A paged scan of all users. It misses users that are added behind it. */
import { decode } from "../../lib/codec/schema.ts";
import type { StateReader } from "../metastore/types.ts";
import { userRange } from "../state/core/keys.ts";
import { type Account, account } from "../state/core/model.ts";

/** Small, because one account can have hundreds of tokens. */
const accountsPerPage = 32;

/** Yields the accounts in the order of their names. */
export async function* allAccounts(reader: StateReader): AsyncGenerator<Account> {
  for (let after: string | undefined; ;) {
    const rows = await reader.iterate(userRange(after), accountsPerPage);
    const accounts = rows.map(([key, value]) => decode(account, value, key));
    yield* accounts;
    if (rows.length < accountsPerPage) return;
    after = accounts.at(-1)!.user.name;
  }
}
