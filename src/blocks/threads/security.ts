/**
 * Lets data threads verify NATS servers. A thread reads the CA file itself, and learns revocations
 * from the main thread. It has no certificate, token or secret, and asks the main thread for logins.
 */
import { Credentials } from "../../security/tls/credentials.ts";

/** The part of a thread's settings from which `threadCredentials` are made. */
export interface ThreadTrust {
  readonly settings: Credentials["settings"];
  readonly revoked: readonly string[];
}

/** A thread implements this with `credentials.revocations.add`. */
export interface RevocationFunctions {
  revoke(certificateIds: readonly string[]): void;
}

interface Pool {
  readonly threads: Iterable<{ notify(name: "revoke", ids: readonly string[]): void }>;
  restart(): Promise<void>;
}

export function trustOf({ settings, revocations }: Credentials): ThreadTrust {
  const security = { ...settings.security, token: undefined };
  return { settings: { ...settings, security }, revoked: revocations.certificateIds };
}

export function threadCredentials({ settings, revoked }: ThreadTrust): Credentials {
  const credentials = new Credentials(settings, "anonymous");
  credentials.revocations.add(revoked);
  return credentials;
}

/** Passes revocations on to a pool's threads, until the returned function is called. */
export function forwardRevocations({ revocations }: Credentials, pool: Pool): () => void {
  let sent = revocations.certificateIds;
  return revocations.onChange(() => {
    // A thread cannot take back a provisional entry that a majority has overruled.
    if (!sent.every((id) => revocations.has(id))) void pool.restart();
    sent = revocations.certificateIds;
    for (const thread of pool.threads) thread.notify("revoke", sent);
  });
}
