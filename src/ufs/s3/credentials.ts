/** Selects the credentials of a mount's S3 and SQS clients. */
import { hash } from "node:crypto";
import type { S3ClientConfig } from "@aws-sdk/client-s3";
import { LRUCache } from "lru-cache";
import { connectionsOf } from "./connections.ts";
import type { BucketOptions } from "./options.ts";
import type { Role } from "./role-options.ts";
import { type Credentials, RoleSession } from "./role-session.ts";

type Options = Readonly<Record<string, string>>;
type Settings = Pick<S3ClientConfig, "credentials" | "signer">;

/** A key, or the settings of the SDK's default credential chain. */
type Source =
  { readonly credentials: Credentials } | { readonly ignoreCache: true; readonly profile?: string };

const unsigned: Settings = {
  credentials: { accessKeyId: "", secretAccessKey: "" },
  signer: { sign: (request) => Promise.resolve({ ...request, headers: { ...request.headers } }) },
};

/** Mounts, layers and queues share a session if all that determines it is the same. */
const sessions = new LRUCache<string, RoleSession>({ max: 1024 });

/**
 * Returns the client settings for a key, the SDK's default credential chain, a role that is assumed
 * with one of those, or anonymous access. Contacts no server. `ca` replaces the default certificate
 * authorities.
 */
export async function credentialsOf(
  options: Options,
  { anonymous, role }: BucketOptions,
  ca: string[] | undefined,
): Promise<{ readonly settings: Settings | Source; readonly session?: RoleSession }> {
  if (anonymous) return { settings: unsigned };
  const source = sourceOf(options);
  if (role === undefined) return { settings: source };
  const sdk = await import("@aws-sdk/credential-providers");
  const key = hash("sha256", JSON.stringify([role, source, ca]));
  const session = sessions.get(key) ?? new RoleSession(role, () => assume(sdk, role, source, ca));
  sessions.set(key, session);
  const provider = (request?: Record<string, unknown>) =>
    session.credentials({ isDenied: request?.["forceRefresh"] === true });
  // `memoized` keeps the SDK from adding its own cache. That would return the previous credentials
  // once more after a renewal, and they have expired if the mount was idle.
  return { settings: { credentials: Object.assign(provider, { memoized: true }) }, session };
}

function sourceOf({ accessKey, secretKey, sessionToken, profile }: Options): Source {
  if (accessKey !== undefined) {
    const key = { accessKeyId: accessKey, secretAccessKey: secretKey! };
    return { credentials: sessionToken === undefined ? key : { ...key, sessionToken } };
  }
  // `ignoreCache` lets a reload pick up rotated credentials. Without it, the SDK reads ~/.aws only
  // once in the life of the process.
  return { ignoreCache: true, ...(profile === undefined ? {} : { profile }) };
}

/** Calls STS with new providers, which load the source again: it may have been rotated meanwhile. */
async function assume(
  sdk: typeof import("@aws-sdk/credential-providers"),
  role: Role,
  source: Source,
  ca: string[] | undefined,
): Promise<Credentials> {
  const { requestHandler, clientConfig } = connectionsOf(ca);
  const provider = sdk.fromTemporaryCredentials({
    params: {
      RoleArn: role.arn,
      ExternalId: role.externalId,
      RoleSessionName: role.sessionName,
      DurationSeconds: role.durationSeconds,
    },
    // The chain does not get `stsEndpoint`, so a worker's web identity token is never sent there.
    masterCredentials:
      "credentials" in source
        ? source.credentials
        : sdk.fromNodeProviderChain({ ...source, clientConfig }),
    clientConfig: {
      requestHandler,
      ...(role.stsEndpoint !== undefined && { endpoint: role.stsEndpoint }),
      ...(role.stsRegion !== undefined && { region: role.stsRegion }),
      ...("profile" in source && { profile: source.profile }),
    },
  });
  try {
    return await provider();
  } finally {
    requestHandler.httpAgent.destroy();
    requestHandler.httpsAgent.destroy();
  }
}
