/** NATS connection settings: server addresses, credentials and TLS. */
import { readFile } from "node:fs/promises";
import { type ConnectionOptions, type NatsConnection, nkeyAuthenticator } from "nats";
import { WeirError } from "../lib/errors.ts";
import { connectInBulk } from "./nats-transport.ts";

export interface NatsAccess {
  /** `nats://` or `tls://` server URLs. A `tls://` URL or a TLS file makes TLS mandatory. */
  readonly urls: readonly string[];
  /** User and password may also be given in the first URL. */
  readonly user?: string | undefined;
  readonly password?: string | undefined;
  /** File with the seed of an nkey, "SU…"; used instead of user and password. */
  readonly nkeyFile?: string | undefined;
  /** PEM files: the trusted CAs, and the client certificate and key for mutual TLS. */
  readonly caFile?: string | undefined;
  readonly certFile?: string | undefined;
  readonly keyFile?: string | undefined;
}

const connectTimeoutMs = 2000;

/** @throws WeirError `ConfigInvalid` if a file is unusable, or certificate or key is missing */
export async function checkAccess(access: NatsAccess): Promise<void> {
  if ((access.certFile === undefined) !== (access.keyFile === undefined)) {
    throw new WeirError(
      "ConfigInvalid",
      'Cannot use "nats.certFile" and "nats.keyFile": a certificate and its key go together',
    );
  }
  await Promise.all([identity(access, new URL(access.urls[0]!)), trust(access)]);
}

/**
 * Connects once to any server. Rereads the files, so reconnects pick up renewed credentials.
 * @throws WeirError `ConfigInvalid` if a file is unusable; errors of the NATS library
 */
export async function connectToNats(access: NatsAccess, name: string): Promise<NatsConnection> {
  const servers = access.urls.map((url) => new URL(url));
  const hasTls =
    servers.some(({ protocol }) => protocol === "tls:") ||
    (access.caFile ?? access.certFile) !== undefined;
  return connectInBulk({
    servers: servers.map(({ host }) => host),
    name,
    ...(await identity(access, servers[0]!)),
    // With `tls` set, the library rejects a plaintext server before it sends any credentials.
    ...(hasTls ? { tls: await trust(access) } : {}),
    // The library's reconnect would replay pending messages into streams that have failed.
    reconnect: false,
    timeout: connectTimeoutMs,
    pingInterval: 5000,
    maxPingOut: 2,
  });
}

async function identity(access: NatsAccess, first: URL): Promise<Partial<ConnectionOptions>> {
  if (access.nkeyFile !== undefined) {
    const seed = (await textOf("nkeyFile", access.nkeyFile)).trim();
    try {
      const authenticator = nkeyAuthenticator(new TextEncoder().encode(seed));
      authenticator("a nonce");
      return { authenticator };
    } catch (cause) {
      throw unusable("nkeyFile", access.nkeyFile, "it holds no seed of a user's nkey", cause);
    }
  }
  const user = access.user ?? decodeURIComponent(first.username);
  const pass = access.password ?? decodeURIComponent(first.password);
  return user === "" ? {} : { user, pass };
}

async function trust({ caFile, certFile, keyFile }: NatsAccess) {
  return {
    ...(caFile === undefined ? {} : { ca: await textOf("caFile", caFile) }),
    ...(certFile === undefined ? {} : { cert: await textOf("certFile", certFile) }),
    ...(keyFile === undefined ? {} : { key: await textOf("keyFile", keyFile) }),
  };
}

async function textOf(key: keyof NatsAccess, path: string): Promise<string> {
  try {
    return await readFile(path, "utf8");
  } catch (cause) {
    throw unusable(key, path, cause instanceof Error ? cause.message : String(cause), cause);
  }
}

function unusable(key: keyof NatsAccess, path: string, reason: string, cause: unknown): WeirError {
  return new WeirError("ConfigInvalid", `Cannot use "nats.${key}" "${path}": ${reason}`, { cause });
}
