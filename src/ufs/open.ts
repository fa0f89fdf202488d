/**
 * Opens a UFS by its URI.
 *
 * To add a backend:
 *
 * 1. Add its scheme to lib/ufs-uri.ts. The compiler then demands a value in every row of
 *    lib/ufs-capabilities.ts, and its options and constructor here. If its URIs can hold secrets,
 *    extend lib/redact-uri.ts.
 * 2. Implement `UnderFileSystem` (types.ts), or only `ObjectStore` (object-store/store.ts).
 * 3. Run `describeUfsContract` (test/contract/ufs.ts) on it.
 * 4. If no value of a capability describes it, add a value or a row, and look at each use of that
 *    capability.
 */
import { asOfOption } from "../lib/as-of.ts";
import { selectionOptions } from "../lib/commit-files.ts";
import { defaultRightsOptions } from "../lib/default-rights.ts";
import { interval, parseIntervalMs } from "../lib/units.ts";
import { timeoutSignal } from "../lib/clock.ts";
import { openAzure } from "./azure/azure.ts";
import { openGcs } from "./gcs/gcs.ts";
import { holesOption } from "./holes.ts";
import { openHttp } from "./http/http.ts";
import { openHub } from "./hub/hub.ts";
import { LocalFileSystem } from "./local/local.ts";
import { encryptHiddenOption } from "../lib/reserved-names.ts";
import type { StoreClock } from "./object-store/clock.ts";
import type { HiddenKey } from "./object-store/encrypting-store.ts";
import { queueOption } from "../lib/s3-limits.ts";
import { readOnlyView } from "./read-only.ts";
import { roleOptions } from "./s3/role-options.ts";
import { openS3 } from "./s3/s3.ts";
import type { LocalDisk, UnderFileSystem, Warn } from "./types.ts";
import { parseUfsUri, type UfsAddress } from "../lib/ufs-uri.ts";
import { openWebHdfs } from "./webhdfs/webhdfs.ts";
import { mountRefusal } from "./errors.ts";
import type { HostBoundary } from "./local/boundary.ts";
import { rateLimitOptions, validateRateLimits } from "../lib/ufs-rate-limits.ts";
import type { OnRequest } from "./request-kinds.ts";

const objectStoreOptions = [
  "attributes",
  ...defaultRightsOptions,
  encryptHiddenOption,
  holesOption,
] as const;
const webOptions = [
  "user",
  "password",
  "token",
  "index",
  "confined",
  "caFile",
  ...defaultRightsOptions,
] as const;

/** Valid mount options for each scheme. Any other option is rejected. */
export const knownOptions = {
  file: [],
  s3: [
    ...["endpoint", "region", "accessKey", "secretKey", "sessionToken", "pathStyle", "caFile"],
    ...roleOptions,
    "profile",
    "anonymous",
    "requesterPays",
    "server",
    "sse",
    "sseKmsKeyId",
    "storageClass",
    queueOption,
    asOfOption,
    ...objectStoreOptions,
  ],
  az: [
    "account",
    "accountKey",
    "sasToken",
    "anonymous",
    "endpoint",
    "caFile",
    ...objectStoreOptions,
  ],
  gs: ["serviceAccountKey", "anonymous", "endpoint", "caFile", ...objectStoreOptions],
  http: webOptions,
  https: webOptions,
  webhdfs: ["user", "delegation", holesOption],
  swebhdfs: ["user", "delegation", "caFile", holesOption],
  hf: ["endpoint", "token", "caFile", ...selectionOptions],
} as const;
/** Metadata sync interval, valid for every scheme. -1 disables periodic sync. */
const syncIntervalOption = "syncIntervalMs";

interface OpenOptions {
  readonly uri: string;
  readonly readOnly: boolean;
  readonly options: Readonly<Record<string, string>>;
  readonly warn?: Warn;
  /** The UFS is opened to test its settings, so checks that cost requests run too. */
  readonly isTrial?: boolean | undefined;
  /** Encrypts hidden objects in a bucket, and authenticates objects' ACLs on local files. */
  readonly hiddenKey?: HiddenKey | undefined;
  /** Receives the dates of an object store's responses. */
  readonly storeClock?: StoreClock | undefined;
  /** Called for each request to a server, including retries. */
  readonly onRequest?: OnRequest | undefined;
  /** Restricts which host directories a `file://` UFS may use. Default: no restriction. */
  readonly boundary?: HostBoundary | undefined;
  /** The disks on which a `file://` UFS must be. Those of other URIs are ignored. */
  readonly disks?: readonly LocalDisk[] | undefined;
}

/** The slow libraries that are not loaded yet, by URI scheme. */
const pendingLibraries = new Map<string, () => Promise<unknown>>([
  ["s3", () => import("@aws-sdk/client-s3")],
  ["az", () => import("@azure/storage-blob")],
]);

/** Loads the libraries for these URI schemes in the background, so that no read has to wait for that. */
export function preloadLibraries(schemes: readonly string[]): void {
  for (const scheme of schemes) {
    // `openUfs` reports a library that cannot be loaded.
    pendingLibraries
      .get(scheme)?.()
      .catch(() => undefined);
    pendingLibraries.delete(scheme);
  }
}

/**
 * Opens a UFS. Unless it is a trial, no remote server is contacted.
 * @throws WeirError `InvalidArgument` for a bad URI or option; `NotFound`, `NotDirectory` or
 *   `PermissionDenied` for an unusable local directory
 */
export async function openUfs(target: OpenOptions): Promise<UnderFileSystem> {
  const refuse = mountRefusal(target.uri);
  const address = parseUfsUri(target.uri);
  const known: readonly string[] = [
    ...knownOptions[address.scheme],
    syncIntervalOption,
    ...rateLimitOptions,
  ];
  const limitError = validateRateLimits(target.options);
  if (limitError !== undefined) throw refuse(limitError);
  const intervalText = target.options[syncIntervalOption];
  if (intervalText !== undefined && parseIntervalMs(intervalText) === undefined) {
    throw refuse(`"${syncIntervalOption}" is "${intervalText}", expected ${interval.expected}`);
  }
  for (const option of Object.keys(target.options)) {
    if (known.includes(option)) continue;
    throw refuse(
      `"${option}" is not an option of ${address.scheme} mounts, expected ${known.join(", ")}`,
    );
  }
  const ufs = await openAt(address, target);
  return target.readOnly && !ufs.readOnly ? readOnlyView(ufs) : ufs;
}

function openAt(address: UfsAddress, target: OpenOptions): Promise<UnderFileSystem> {
  const { uri, options } = target;
  if (address.scheme === "file") {
    const disks = target.disks?.filter((disk) => disk.uri === uri);
    return LocalFileSystem.open(uri, address.directory, target.boundary, disks, target.hiddenKey);
  }
  if (address.scheme === "hf") return openHub(address, target);
  const { scheme, authority, prefix } = address;
  const checked = (url: string) => {
    if (URL.canParse(url)) return url;
    throw mountRefusal(uri)(`"${authority}" is not a valid host`);
  };
  switch (scheme) {
    case "s3":
      return openS3({ bucket: authority, prefix }, options, Date.now, target.warn, target);
    case "az":
      return openAzure({ container: authority, prefix }, options, target);
    case "gs":
      return openGcs(
        { bucket: authority, prefix },
        options,
        target.warn,
        target.hiddenKey,
        target.storeClock,
        target.onRequest,
      );
    case "http":
    case "https":
      return openHttp(uri, new URL(checked(uri.replace(/\/*$/, "/"))), options, target.onRequest);
    case "webhdfs":
    case "swebhdfs": {
      const origin = checked(`${scheme === "webhdfs" ? "http" : "https"}://${authority}`);
      return openWebHdfs(uri, { origin, path: prefix === "" ? "" : `/${prefix}` }, target);
    }
  }
}

/**
 * Checks that a UFS can be mounted by contacting it, with a timeout of 5 s.
 * @throws WeirError as `openUfs`, or `Unavailable`, `NotFound` or `PermissionDenied` from the UFS
 */
export async function validateUri(
  uri: string,
  options: Readonly<Record<string, string>>,
): Promise<void> {
  const ufs = await openUfs({ uri, readOnly: true, options });
  try {
    await ufs.list("", { limit: 0, signal: timeoutSignal(5000) });
  } finally {
    await ufs.close();
  }
}
