/** Lists the sessions that have directory leases, including those that have expired. */
import type { SessionId } from "../../lib/ids.ts";
import type { StateReader } from "../metastore/types.ts";
import { keysOf } from "../reads/listings.ts";
import { firstIdOf, holdingsRange } from "../state/core/keys.ts";

export async function leaseHolders(reader: StateReader): Promise<SessionId[]> {
  const sessions: SessionId[] = [];
  for await (const [key] of keysOf(reader, holdingsRange))
    sessions.push(firstIdOf(key) as SessionId);
  return sessions;
}
