/**
 * RPC handlers that revoke certificates and rotate the cluster secret. Masters do not call workers,
 * so the checks that involve other servers are in client/procedures/credentials.ts.
 */
import { WeirError } from "../../../lib/errors.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { RpcServer } from "../../../rpc/tcp/server.ts";
import type { Keyring } from "../../../security/keyring.ts";
import { activeEntry, certificateIdPattern, retiredEntry } from "../../../security/revocations.ts";
import { secretFingerprint } from "../../../security/tls/credentials.ts";
import { retireSecrets } from "../../auth/retirement.ts";
import type { PointReader } from "../../metastore/types.ts";
import { execute } from "../../runtime/leader-loop.ts";
import { revocationsOf } from "../../state/access/revocations.ts";
import { confirmedLeader, type MasterParts, readBarrier } from "../context.ts";
import { mountsOf } from "../../state/core/queries.ts";
import { decryptedOptions } from "../../../rpc/protocol/credentials.ts";

/** Every connection to a master receives the whole list. */
const maxRevocations = 4096;
const maxReasonLength = 200;

export function serveRevocations(server: RpcServer, parts: MasterParts): void {
  const { metastore, proposer } = parts;

  server.handle(masterApi.revokedCertificates, async (_, call) => {
    await readBarrier(parts, "linearizable", call);
    return {
      certificates: revocationsOf(metastore).filter(({ id }) => certificateIdPattern.test(id)),
    };
  });

  server.handle(
    masterApi.revokeCertificate,
    async ({ certificateId: id, reason }, { principal, signal }) => {
      const operation = "Cannot revoke the certificate";
      requireKeyring(parts, operation);
      if (
        !certificateIdPattern.test(id) ||
        reason.length > maxReasonLength ||
        /\p{Cc}/u.test(reason)
      ) {
        const expected = `32 hex digits, and a reason of one line and at most ${maxReasonLength} characters`;
        throw new WeirError("InvalidArgument", `${operation}: expected ${expected}`);
      }
      if (principal.kind === "certificate" && principal.id === id) {
        const hint = "Hint: first replace it with weir cert issue admin";
        throw new WeirError("InvalidArgument", `${operation}: you are using it. ${hint}`);
      }
      await confirmedLeader(parts, signal);
      requireRevocationSpace(metastore, operation);
      const revocations = [{ id, reason, atMs: Date.now() }];
      await execute(
        proposer,
        { kind: "addRevocations", revocations, unless: undefined },
        operation,
        signal,
      );
      return {};
    },
  );

  server.handle(masterApi.rotateSecret, async ({ to, step }, { signal }) => {
    const operation = "Cannot rotate the cluster secret";
    const keyring = requireKeyring(parts, operation);
    await confirmedLeader(parts, signal);
    if (keyring.reload().at(-1) !== to) {
      throw new WeirError(
        "InvalidArgument",
        `${operation}: it is not the last one in the leader's file`,
      );
    }
    // Fail if the old secret was removed from the servers too early, while the admin still has it.
    for (const mount of mountsOf(metastore)) {
      for (const ufs of [mount, ...(mount.layers ?? [])]) decryptedOptions(ufs, keyring.known);
    }
    const apply = (command: Command) => execute(proposer, command, operation, signal);
    // The step `retire` repeats this command, to wait for requests that used the old secret.
    const revocations = [{ id: activeEntry(to), reason: "", atMs: Date.now() }];
    await apply({ kind: "addRevocations", revocations, unless: retiredEntry(to) });
    if (step === "activate") return {};
    if (secretFingerprint(keyring.current) !== to) {
      throw new WeirError("InvalidArgument", `${operation}: a newer secret is already in use`);
    }
    await retireSecrets(metastore, keyring, apply);
    return {};
  });
}

/** @throws WeirError `QuotaExceeded` if no more certificates can be revoked */
export function requireRevocationSpace(reader: PointReader, operation: string): void {
  if (revocationsOf(reader).length < maxRevocations) return;
  const hint = "Hint: use weir cert rotate-ca";
  throw new WeirError("QuotaExceeded", `${operation}: the list of revocations is full. ${hint}`);
}

function requireKeyring({ config, keyring }: MasterParts, operation: string): Keyring {
  if (!config.security.insecure) return keyring!;
  throw new WeirError("NotSupported", `${operation}: the cluster has security.insecure set`);
}
