/** Access to the Kubernetes API: the official client, with timeouts and Weir's error codes. */
import {
  ApiException,
  ApisApi,
  AppsV1Api,
  BatchV1Api,
  type Configuration,
  CoreV1Api,
  createConfiguration,
  CustomObjectsApi,
  DiscoveryV1Api,
  HttpMethod,
  KubeConfig,
  type KubernetesObject,
  KubernetesObjectApi,
  PatchStrategy,
  ServerConfiguration,
  setHeaderOptions,
  StorageV1Api,
  type V1Secret,
  VersionApi,
} from "@kubernetes/client-node";
import { timeoutSignal } from "../lib/clock.ts";
import { type ErrorCode, WeirError } from "../lib/errors.ts";
import { decodeText } from "../lib/user-text.ts";

const requestTimeoutMs = 30_000;

export interface Kubernetes {
  /** For watches and informers. */
  readonly config: KubeConfig;
  /** The pod's namespace, or that of the current context. */
  readonly namespace: string;
  readonly core: CoreV1Api;
  readonly apps: AppsV1Api;
  readonly batch: BatchV1Api;
  readonly discovery: DiscoveryV1Api;
  readonly storage: StorageV1Api;
  readonly groups: ApisApi;
  readonly version: VersionApi;
  readonly custom: CustomObjectsApi;
  readonly objects: ObjectApi;
}

/** Loads `file`, or else `KUBECONFIG`, `~/.kube/config` or the pod's service account. */
export function loadKubeConfig(file?: string): KubeConfig {
  const config = new KubeConfig();
  if (file === undefined) config.loadFromDefault();
  else config.loadFromFile(file);
  return config;
}

/**
 * Returns API clients whose requests time out after 30 seconds. The library has no timeout of its
 * own, so an API server that vanished would block a caller forever.
 * @throws WeirError `ConfigInvalid`
 */
export function connectKubernetes(config = loadKubeConfig()): Kubernetes {
  const server = config.getCurrentCluster()?.server;
  if (server === undefined) {
    throw new WeirError("ConfigInvalid", "Cannot use the kubeconfig: it has no current context");
  }
  const configuration = createConfiguration({
    baseServer: new ServerConfiguration(server, {}),
    authMethods: {
      default: {
        getName: () => config.getName(),
        // Set the timeout in the authentication hook. Middleware would not be reliable, because the
        // options of a single call can replace it.
        applySecurityAuthentication: (request) => {
          request.setSignal(timeoutSignal(requestTimeoutMs));
          return config.applySecurityAuthentication(request);
        },
      },
    },
  });
  const namespace = config.getContextObject(config.getCurrentContext())?.namespace ?? "default";
  return {
    config,
    namespace,
    core: new CoreV1Api(configuration),
    apps: new AppsV1Api(configuration),
    batch: new BatchV1Api(configuration),
    discovery: new DiscoveryV1Api(configuration),
    storage: new StorageV1Api(configuration),
    groups: new ApisApi(configuration),
    version: new VersionApi(configuration),
    custom: new CustomObjectsApi(configuration),
    objects: new ObjectApi(configuration, namespace),
  };
}

/** Like `connectKubernetes`, for a server's URL, its CA in PEM format, and a bearer token. */
export function connectWithToken(
  account: Readonly<Record<"server" | "ca" | "token" | "namespace", string>>,
): Kubernetes {
  const { server, ca, token, namespace } = account;
  const name = "weir";
  const config = new KubeConfig();
  config.loadFromOptions({
    clusters: [{ name, server, caData: Buffer.from(ca).toString("base64") }],
    users: [{ name, token }],
    contexts: [{ name, cluster: name, user: name, namespace }],
    currentContext: name,
  });
  return connectKubernetes(config);
}

/** Reads and writes objects of any kind. */
export class ObjectApi extends KubernetesObjectApi {
  constructor(configuration: Configuration, namespace: string) {
    super(configuration);
    this.defaultNamespace = namespace;
  }

  /**
   * Creates or updates an object by server-side apply, and takes over conflicting fields. Sends
   * `manifest` unchanged. `create` and `patch` drop the fields that the library lacks or renames,
   * such as a NetworkPolicy's `from`, without which the policy would admit everyone.
   */
  async apply<T extends KubernetesObject>(
    manifest: T,
    fieldManager: string,
    { dryRun = false } = {},
  ): Promise<T> {
    const path = await this.specUriPath(manifest, "patch");
    const request = this.configuration.baseServer.makeRequestContext(path, HttpMethod.PATCH);
    request.setHeaderParam("Accept", "application/json");
    request.setHeaderParam("Content-Type", PatchStrategy.ServerSideApply);
    request.setQueryParam("fieldManager", fieldManager);
    request.setQueryParam("force", "true");
    if (dryRun) request.setQueryParam("dryRun", "All");
    request.setBody(JSON.stringify(manifest));
    return await this.requestPromise<T>(request);
  }
}

/** The second argument of a `patch…` call whose body is a JSON merge patch (RFC 7386). */
export const mergePatch = setHeaderOptions("Content-Type", PatchStrategy.MergePatch);
/** Like `mergePatch`, for a patch that merges lists. Only built-in kinds accept one. */
export const strategicPatch = setHeaderOptions("Content-Type", PatchStrategy.StrategicMergePatch);

/** Returns whether the API server answered with one of the HTTP statuses. */
export function hasStatus(thrown: unknown, ...statuses: number[]): boolean {
  return thrown instanceof ApiException && statuses.includes(thrown.code);
}

/** A rejection handler that yields undefined for a missing object and rethrows other errors. */
export function undefinedIfNotFound(thrown: unknown): undefined {
  if (!hasStatus(thrown, 404)) throw thrown;
}

const codeOfStatus: Readonly<Record<number, ErrorCode>> = {
  400: "InvalidArgument",
  401: "Unauthenticated",
  403: "PermissionDenied",
  404: "NotFound",
  409: "VersionConflict",
  413: "TooLarge",
  422: "InvalidArgument",
};

/** Converts a failed request to `OPERATION: the server's message`. Keeps a WeirError as it is. */
export function kubernetesError(thrown: unknown, operation: string): WeirError {
  if (thrown instanceof WeirError) return thrown;
  const isResponse = thrown instanceof ApiException;
  const code = (isResponse ? codeOfStatus[thrown.code] : undefined) ?? "Unavailable";
  const reason = isResponse ? serverMessage(thrown) : (thrown as Error).message;
  const outcome = code === "Unavailable" ? "unknown" : "notApplied";
  return new WeirError(code, `${operation}: ${reason}`, { cause: thrown, outcome });
}

function serverMessage({ body, code }: ApiException<unknown>): string {
  try {
    const status = (typeof body === "string" ? JSON.parse(body) : body) as { message?: string };
    return status.message ?? `HTTP status ${code}`;
  } catch {
    return `HTTP status ${code}`;
  }
}

/** Returns a Secret's values as text. Each is decoded on use, as other keys may hold binary data. */
export function secretText({ data = {}, metadata }: V1Secret): Record<string, string> {
  const texts = {};
  for (const [key, value] of Object.entries(data)) {
    const operation = `Cannot read "${key}" of the Secret "${metadata?.name ?? ""}"`;
    const get = () => decodeText(Buffer.from(value, "base64"), operation);
    Object.defineProperty(texts, key, { get, enumerable: true });
  }
  return texts;
}

/**
 * Annotations for generated objects. Argo CD can track objects by their instance label, and would
 * otherwise delete those that are not in Git.
 */
export const noPruning = {
  "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
  "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
};
