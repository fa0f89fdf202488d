/** `weir cert issue client`: writes the one file that a user needs for every kind of client. */
import { once } from "node:events";
import { chmodSync, existsSync, mkdirSync } from "node:fs";
import { join } from "node:path";
import { connect, rootCertificates } from "node:tls";
import { revokedCertificates } from "../../../client/procedures/credentials.ts";
import { defaultTokenTtlMs } from "../../../client/admin/users.ts";
import type { WeirClient } from "../../../client/client.ts";
import type { ListedProcess } from "../../../client/monitoring/process-list.ts";
import { timeoutSignal } from "../../../lib/clock.ts";
import { type Access, accessIn } from "../../../lib/config/access.ts";
import type { Config } from "../../../lib/config/config.ts";
import { WeirError } from "../../../lib/errors.ts";
import { replaceFile } from "../../../lib/os/private-files.ts";
import { readTextFile } from "../../../lib/user-text.ts";
import { isLoopback } from "../../../metrics/scrape-access.ts";
import { type CliContext, type CommonOptions, outputOf, withClient } from "../../context.ts";
import { printResult } from "../../format/output.ts";

interface Request {
  readonly config: Config;
  /** The CAs, and the revocations that are known without asking the cluster. */
  readonly trust: Pick<Access, "ca" | "revoked">;
  /** An absolute path. */
  readonly directory: string;
  /** Without a user, the file has no secret. */
  readonly user: string | undefined;
  readonly ttlMs: number | undefined;
}

const timeoutMs = 5000;

/**
 * Writes `weir.yaml` in the directory. A file without credentials needs no running cluster.
 * @throws WeirError `AlreadyExists` rather than replace another kind of file; `NotFound` for an
 *   unknown user
 */
export async function issueClientConfig(
  context: CliContext,
  options: CommonOptions,
  request: Request,
): Promise<void> {
  const { config, trust, directory, user } = request;
  const path = join(directory, "weir.yaml");
  if (user === undefined && request.ttlMs !== undefined) {
    const reason = "the file has no token. Hint: pass --name USER";
    throw new WeirError("InvalidArgument", `Cannot use --ttl: ${reason}`);
  }
  if (existsSync(path) && accessIn({ path, text: readTextFile(path) }) === undefined) {
    throw new WeirError("AlreadyExists", `Cannot overwrite "${path}". Hint: choose another --out`);
  }
  if (mkdirSync(directory, { recursive: true }) !== undefined) chmodSync(directory, 0o755);
  const warn = (text: string) => void context.stderr.write(`Warning: ${text}\n`);

  const found = await withClient(context, options, (client) => ask(client, request)).catch(
    (error: unknown) => {
      if (user !== undefined || !(error instanceof WeirError)) throw error;
      warn(`using only the addresses in the configuration. ${error.message}`);
      return undefined;
    },
  );
  const masters = mastersOf(config, found?.processes ?? []);
  const isLocal = masters.every(({ host }) => isLoopback(host));
  const access: Access = {
    ...gatewaysOf(config, found?.processes ?? [], isLocal),
    ca: trust.ca,
    revoked: [...new Set([...trust.revoked, ...(found?.revoked ?? [])])],
    token: found?.token?.token,
    s3AccessKeyId: found?.s3Key?.accessKeyId,
    s3SecretAccessKey: found?.s3Key?.secretAccessKey,
  };
  const { clusterName } = config;
  const { publicUrl, s3PublicUrl } = config.gateway;
  const values = { clusterName, masters, gateway: { publicUrl, s3PublicUrl }, access };
  replaceFile(path, `${JSON.stringify(values, undefined, 2)}\n`, user ? 0o600 : 0o644);

  if (access.endpoints.length === 0) {
    warn("Python, R and Hadoop need a gateway that other hosts can reach. Start one, then repeat");
  }
  await Promise.all(access.endpoints.map((url) => checkGateway(url, access.ca, warn)));
  const { id: tokenId, expiresAtMs } = found?.token ?? {};
  const { endpoints, s3AccessKeyId } = access;
  const result = { files: [path], endpoints, tokenId, s3AccessKeyId, expiresAtMs };
  printResult(outputOf(context, options), result, () =>
    [
      expiresAtMs === undefined
        ? `Wrote ${path}, without credentials: its users run weir login, or set WEIR_TOKEN`
        : `Wrote ${path}, with the token ${tokenId} and the S3 key ${s3AccessKeyId} of ${user}, ` +
          `valid until ${new Date(expiresAtMs).toISOString()}`,
      "The user saves it as ~/.config/weir/weir.yaml, or names it in WEIR_CONFIG",
      ...(isLocal ? ["It works only on this host, because the masters listen on loopback"] : []),
    ].join("\n"),
  );
}

async function ask(client: WeirClient, { user, ttlMs = defaultTokenTtlMs }: Request) {
  // Unlike the list of processes, these calls wait for an election.
  const token = user === undefined ? undefined : await client.users.createToken(user, { ttlMs });
  const s3Key = user === undefined ? undefined : await client.users.createS3Key(user, { ttlMs });
  const processes = await client.processes.list(timeoutMs);
  if (!processes.some(({ isUp }) => isUp)) {
    throw new WeirError("Unavailable", "Cannot reach a master");
  }
  const revoked = (await revokedCertificates(client)).map(({ id }) => id);
  return { token, s3Key, processes, revoked };
}

/** Returns the current masters. The administrator's file may predate some of them. */
function mastersOf(config: Config, processes: readonly ListedProcess[]) {
  const members = processes
    .filter(({ kind }) => kind === "master")
    .map(({ id: name, address }) => {
      const [, host = "", port] = /^\[?(.*?)\]?:(\d+)$/.exec(address) ?? [];
      const configured = config.masters.find((each) => each.name === name);
      return configured ?? { name, host, rpcPort: Number(port) };
    });
  const masters = members.length > 0 ? members : config.masters;
  return masters.map(({ name, host, rpcPort }) => ({ name, host, rpcPort }));
}

/** Returns the public URLs, or else those of the running gateways that users can reach. */
function gatewaysOf({ gateway }: Config, processes: readonly ListedProcess[], isLocal: boolean) {
  // On the user's host, anyone could listen on a loopback port and collect the token.
  const running = processes.filter(
    ({ kind, isUp, address }) =>
      kind === "gateway" && isUp && (isLocal || !isLoopback(hostOf(address))),
  );
  // Clients prefer the first one, so spread the users.
  const first = Math.floor(Math.random() * running.length);
  const ordered = [...running.slice(first), ...running.slice(0, first)];
  return {
    endpoints: gateway.publicUrl ? [gateway.publicUrl] : ordered.map(({ address }) => address),
    s3Endpoint: gateway.s3PublicUrl ?? ordered[0]?.s3Url,
  };
}

/** Tells the administrator, instead of each user, if a certificate does not match its URL. */
async function checkGateway(url: string, ca: string, warn: (text: string) => void): Promise<void> {
  const { protocol, port } = new URL(url);
  if (protocol !== "https:") return;
  const host = hostOf(url);
  const servername = /^[\d.]+$|:/.test(host) ? undefined : host;
  const trusted = [ca, ...rootCertificates];
  const socket = connect({ host, servername, port: Number(port || 443), ca: trusted });
  try {
    await once(socket, "secureConnect", { signal: timeoutSignal(timeoutMs) });
  } catch (error) {
    warn(
      `cannot verify the gateway ${url}: ${(error as Error).message}. ` +
        "Hint: set gateway.publicUrl and gateway.s3PublicUrl to a name in its certificate",
    );
  } finally {
    socket.destroy();
  }
}

function hostOf(url: string): string {
  return new URL(url).hostname.replace(/^\[|\]$/g, "");
}
