/**
 * Ends what only running clients need. No client outlives a conversion, because the new masters refuse
 * its build. The steps therefore need not convert cached responses, locks or directory leases.
 */
import { layout } from "./records.ts";
import { changed, deleted, type Rows } from "./rows.ts";

const session = layout(
  "clientName timeoutMs expiresAtMs prunedBelow closing executedBelow waits owner reservations",
  "hold heldSinceMs build",
);

const responses = ["answers", "result"];
const locks = ["lock", "locker"];
const directoryLeases = [
  ...["dirlease", "dirnode", "dirbelow", "dirmark", "dirholder", "dirheld", "diruser"],
  ...["dirsessions", "meta/directoryLeases", "ban", "banned", "meta/contention"],
];

/**
 * Marks all sessions as closing. The first leader then releases their write leases and open files
 * with ordinary commands, as after a crash of their clients.
 */
export function withoutClients(rows: Rows): Rows {
  const convert = {
    ...Object.fromEntries(
      [...responses, ...locks, ...directoryLeases].map((name) => [name, deleted]),
    ),
    session: (record: unknown) =>
      session.write({ ...session.read(record), closing: true, waits: undefined }),
  };
  return changed(rows, { convert });
}
