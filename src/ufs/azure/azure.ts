/** A UFS on an Azure Blob Storage container or prefix. */
import { Agent } from "node:http";
import { Agent as SecureAgent } from "node:https";
import { onEachRequest, withProxy } from "../../lib/proxy/agents.ts";
import { mountRefusal } from "../errors.ts";
import { maxHoleBytes } from "../holes.ts";
import { loadCaCertificates } from "../http/ca-certificates.ts";
import type { StoreClock } from "../object-store/clock.ts";
import { type HiddenKey, withEncryption } from "../object-store/encrypting-store.ts";
import { ObjectFileSystem } from "../object-store/file-system.ts";
import { flagReader, readDefaults } from "../object-store/options.ts";
import { BulkClient, maxSockets } from "../transfers/bulk-client.ts";
import type { UnderFileSystem, Warn } from "../types.ts";
import { bulkPolicy } from "./bulk-policy.ts";
import { Container } from "./container.ts";
import { requireFlatAccount } from "./data-lake.ts";
import { defaultCredential, proxyOptions } from "./identity.ts";
import { kindOfRequest, type OnRequest } from "../request-kinds.ts";

/** A transfer fails after its connection has been silent for this long. */
const silenceMs = 60_000;

type Options = Readonly<Record<string, string>>;

interface Surroundings {
  readonly warn?: Warn;
  readonly hiddenKey?: HiddenKey | undefined;
  readonly storeClock?: StoreClock | undefined;
  readonly onRequest?: OnRequest | undefined;
  readonly isTrial?: boolean | undefined;
}

/**
 * Opens the UFS. Only a trial contacts it.
 * @throws WeirError `InvalidArgument` for bad options, `NotSupported` for a Data Lake account
 */
export async function openAzure(
  { container, prefix }: { readonly container: string; readonly prefix: string },
  options: Options,
  { warn = () => undefined, hiddenKey, storeClock, onRequest, isTrial }: Surroundings = {},
): Promise<UnderFileSystem> {
  const uri = prefix === "" ? `az://${container}` : `az://${container}/${prefix}`;
  const refuse = mountRefusal(uri);
  const flag = flagReader(options, refuse);
  const [anonymous, attributes] = [flag("anonymous", false), flag("attributes", true)];
  const defaults = readDefaults(options, refuse);
  const error = addressError(options) ?? credentialsError(options);
  if (error !== undefined) throw refuse(error);
  const { account = "", accountKey, sasToken } = options;
  const { endpoint = `https://${account}.blob.core.windows.net` } = options;
  const url = new URL(`${endpoint.replace(/\/$/, "")}/${container}`);
  url.search = sasToken ?? "";
  const ca = await loadCaCertificates(options["caFile"], refuse);
  const pool = { keepAlive: true, maxSockets };
  const agent = url.protocol === "http:" ? new Agent(pool) : new SecureAgent({ ...pool, ca });
  withProxy(agent, ca);
  const bulk = new BulkClient({
    ca,
    maxSockets,
    connectTimeoutMs: silenceMs,
    idleTimeoutMs: silenceMs,
  });
  const disconnect = () => {
    agent.destroy();
    bulk.close();
  };
  const observe = (method: string, query: string) => {
    onRequest?.(kindOfRequest(method, query));
    return storeClock?.measure();
  };
  onEachRequest(agent, (request) => {
    const onResponse = observe(request.method, request.path.split("?")[1] ?? "");
    request.once("response", ({ headers }) => request.destroyed || onResponse?.(headers));
  });

  // These packages are slow to load, so they are imported only when they are needed.
  const sdk = await import("@azure/storage-blob");
  const credential =
    accountKey !== undefined
      ? new sdk.StorageSharedKeyCredential(account, accountKey)
      : anonymous || sasToken !== undefined
        ? undefined
        : await defaultCredential();
  // Disable the SDK's retries. requests.ts retries instead, so that each attempt first checks that
  // this worker may still write to the UFS.
  const policy = await bulkPolicy(bulk, observe);
  const additionalPolicies = [{ policy, position: "perRetry" as const }];
  const pipeline = { agent, proxyOptions, retryOptions: { maxTries: 1 }, additionalPolicies };
  const client = new sdk.ContainerClient(url.href, credential, pipeline);
  if (isTrial === true) {
    await requireFlatAccount(client, `Cannot use ${uri}`).catch((thrown: unknown) => {
      disconnect();
      throw thrown;
    });
  }
  const blobs = new Container({ client, disconnect, root: prefix, warn }, { attributes, defaults });
  const store = withEncryption(blobs, hiddenKey, options, refuse);
  return new ObjectFileSystem(uri, store, maxHoleBytes(options, refuse));
}

function addressError({ account = "", endpoint }: Options): string | undefined {
  if (!/^[a-z0-9]{3,24}$/.test(account)) {
    return "account is missing or invalid, expected the name of a storage account";
  }
  if (endpoint === undefined) return undefined;
  return /^https?:\/\/[^?#@]+$/.test(endpoint) && URL.canParse(endpoint)
    ? undefined
    : 'the endpoint is not a URL such as "http://127.0.0.1:10000/devstoreaccount1"';
}

function credentialsError(options: Options): string | undefined {
  const sources = ["accountKey", "sasToken"].filter((name) => options[name] !== undefined);
  if (options["anonymous"] === "true") sources.push("anonymous=true");
  if (sources.length > 1) return `${sources.join(" and ")} are given, expected only one of them`;
  return sources.length === 0 && options["endpoint"]?.startsWith("http:") === true
    ? "Entra ID needs TLS, expected an https endpoint, accountKey, sasToken or anonymous=true"
    : undefined;
}
