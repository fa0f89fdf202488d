/** Retires cluster secrets, in a running cluster or in a backup that is being restored. */
import { resealText } from "../../lib/encrypted-text.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { Keyring } from "../../security/keyring.ts";
import { retiredEntry } from "../../security/revocations.ts";
import { secretFingerprint } from "../../security/tls/credentials.ts";
import type { Metastore } from "../metastore/types.ts";
import { sealedTables } from "../state/access/revocations.ts";
import { publicTokenKey } from "./token-keys.ts";

const rowsPerPage = 32;

/**
 * Encrypts all stored credentials with `current`, and only then retires the other known secrets. An
 * interruption therefore leaves everything readable.
 */
export async function retireSecrets(
  metastore: Metastore,
  { current, known }: Pick<Keyring, "current" | "known">,
  apply: (command: Command) => Promise<unknown>,
): Promise<void> {
  for (const { range, map } of sealedTables) {
    for (let { from } = range; ;) {
      const rows = await metastore.iterate({ ...range, from }, rowsPerPage);
      if (rows.length === 0) break;
      for (const [key, row] of rows) {
        const changes: { from: string; to: string }[] = [];
        map(row, (value, purpose) => {
          const to = resealText({ current, known }, value, purpose);
          if (to !== value) changes.push({ from: value, to });
          return to;
        });
        if (changes.length > 0) await apply({ kind: "reseal", key, changes });
        from = `${key}\0`;
      }
    }
  }
  const revocations = known
    .filter((each) => !each.equals(current))
    .map((each) => ({
      id: retiredEntry(secretFingerprint(each)),
      atMs: Date.now(),
      reason: "",
      tokenKey: publicTokenKey(each),
    }));
  await apply({
    kind: "addRevocations",
    revocations,
    unless: retiredEntry(secretFingerprint(current)),
  });
}
