/**
 * Obtains tokens for Google Cloud Storage from Google's SDK.
 *
 * Invariants
 * 1. The worker's own identity is sent only to Google.
 * 2. The SDK never sees a mount's credential JSON, only three strings from it. Other fields can make
 *    the SDK read a file, run a program or fetch a URL, and send the result anywhere.
 * 3. Errors quote neither credentials nor the SDK's messages, which can contain them.
 */
import { createPrivateKey } from "node:crypto";
import { addAbortListener } from "node:events";
import type * as Sdk from "google-auth-library";
import { waitAtMost } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { agentFor } from "../../lib/proxy/agents.ts";
import { proxyFailureIn } from "../../lib/proxy/connection.ts";
import { isRetryableStatus } from "../../lib/ufs-failures.ts";
import { connectionErrorCodes, refuseIfAborted } from "../errors.ts";
import { flagReader } from "../object-store/options.ts";

type HeaderValues = Record<string, string>;
type KeyFile = Record<"type" | "client_email" | "private_key" | "private_key_id", string>;
type Refuse = (reason: string) => WeirError;

/** Returns the headers that authenticate a request. @throws WeirError */
export type Authorizer = (operation: string, signal?: AbortSignal) => Promise<HeaderValues>;

/** The global, regional and Private Service Connect endpoints. */
const googleOrigin = /^https:\/\/storage(\.[a-z\d-]+\.rep|-[a-z\d]+\.p)?\.googleapis\.com$/;
/** Changing an object's metadata needs more than the scope `read_write`. */
const scopes = ["https://www.googleapis.com/auth/devstorage.full_control"];
const tokenTimeoutMs = 30_000;

/** @throws WeirError created by `refuse` if the credentials are invalid or unfit for `origin` */
export async function authorizerFor(
  origin: string,
  options: Readonly<Record<string, string>>,
  refuse: Refuse,
): Promise<Authorizer> {
  const json = options["serviceAccountKey"];
  if (flagReader(options, refuse)("anonymous", false)) {
    if (json === undefined) return () => Promise.resolve({});
    throw refuse("serviceAccountKey and anonymous=true are given, expected only one of them");
  }
  const key = json === undefined ? undefined : parseKey(json, refuse);
  if (key === undefined && !googleOrigin.test(origin)) {
    throw refuse(
      "the workers' identity is sent only to Google, expected serviceAccountKey or anonymous=true with this endpoint",
    );
  }
  if (!origin.startsWith("https:")) {
    throw refuse("serviceAccountKey needs TLS, expected an https endpoint or anonymous=true");
  }
  // This package is slow to load, so it is imported only when it is needed.
  const { GoogleAuth, JWT, gaxios } = await import("google-auth-library");
  replaceAgents(gaxios.Gaxios);
  return authorizerOf(() => {
    // Objects belong to no project. Without an id, the SDK would run gcloud to find one.
    if (key === undefined) return new GoogleAuth({ projectId: "-", scopes });
    const { client_email: email, private_key: pem, private_key_id: keyId } = key;
    // Sign tokens locally, and for storage alone. Source: AIP-4111, "Self-signed JWT".
    return Object.assign(new JWT({ email, key: pem, keyId, scopes }), {
      useJWTAccessWithScope: true,
    });
  });
}

let areAgentsReplaced = false;

/**
 * Applies Weir's proxy rules to the SDK, whose own would send instance metadata to the proxy. No
 * option reaches all of its HTTP clients: that of the token exchange is private.
 */
function replaceAgents({ prototype }: typeof Sdk.gaxios.Gaxios): void {
  if (areAgentsReplaced) return;
  areAgentsReplaced = true;
  // oxlint-disable-next-line typescript/unbound-method -- It is called with its `this`.
  const { request } = prototype;
  prototype.request = function <T>(options = {}) {
    return (request<T>).call(this, { ...options, agent: (url) => agentFor(url) });
  };
}

function parseKey(json: string, refuse: Refuse) {
  try {
    const { type, client_email, private_key, private_key_id } = JSON.parse(json) as KeyFile;
    const key = { client_email, private_key, private_key_id };
    const isValid =
      type === "service_account" &&
      Object.values(key).every((value) => typeof value === "string" && value !== "") &&
      createPrivateKey(private_key).asymmetricKeyType === "rsa";
    if (isValid) return key;
  } catch {
    // The parsers' messages quote their input.
  }
  throw refuse(
    'serviceAccountKey is not the JSON text of a key of type "service_account". Hint: use serviceAccountKey=@file:PATH; for other types, set GOOGLE_APPLICATION_CREDENTIALS on the workers',
  );
}

/** Adds cancellation and a timeout to the SDK's client, which caches and renews tokens. */
function authorizerOf(createClient: () => { getRequestHeaders(): Promise<Headers> }): Authorizer {
  let client = createClient();
  const headersFor = async (operation: string) => {
    const used = client;
    try {
      const headers = await waitAtMost(tokenTimeoutMs, used.getRequestHeaders());
      if (headers !== undefined) return Object.fromEntries(headers);
      throw Object.assign(new Error("No response"), { code: "ETIMEDOUT" });
    } catch (thrown) {
      // A client makes all later calls wait for a request that hangs.
      if (client === used) client = createClient();
      throw signInError(thrown, operation);
    }
  };
  return async (operation, signal) => {
    let listener: Disposable | undefined;
    const headers = await new Promise<HeaderValues>((resolve, reject) => {
      listener = signal && addAbortListener(signal, () => resolve({}));
      headersFor(operation).then(resolve, reject);
    }).finally(() => listener?.[Symbol.dispose]());
    refuseIfAborted(signal, operation);
    return headers;
  };
}

function signInError(thrown: unknown, operation: string): WeirError {
  const { code = "", status } = thrown as { code?: string; status?: number };
  const proxyFailure = status === undefined ? proxyFailureIn(thrown) : undefined;
  const reason = proxyFailure ?? status ?? (code || "no credentials");
  const failure = `${operation}: cannot sign in to Google (${reason})`;
  if (proxyFailure !== undefined || isRetryableStatus(status) || connectionErrorCodes.has(code)) {
    return new WeirError("Unavailable", failure);
  }
  const hint =
    "set the option serviceAccountKey, give the workers Application Default Credentials, " +
    "or use anonymous=true for a public bucket";
  return new WeirError("PermissionDenied", `${failure}; ${hint}`);
}
