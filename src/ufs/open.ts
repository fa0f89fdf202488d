/** Opening a store by its address. */
import { timeoutSignal } from "../lib/clock.ts";
import { WeirError } from "../lib/errors.ts";
import { holesOption } from "./holes.ts";
import { openHttp } from "./http/http.ts";
import { LocalFileSystem } from "./local/local.ts";
import { readOnlyView } from "./read-only.ts";
import { openS3 } from "./s3/s3.ts";
import type { UnderFileSystem, Warn } from "./types.ts";
import { parseUfsUri, type UfsAddress } from "./uri.ts";
import { openWebHdfs } from "./webhdfs/webhdfs.ts";

/** Keys that a mount of the scheme may have among its options; unknown ones are refused. */
const knownOptions = {
  file: [],
  s3: [
    ...["endpoint", "region", "accessKey", "secretKey", "sessionToken", "pathStyle", "caFile"],
    ...[
      "profile",
      "anonymous",
      "requesterPays",
      "sse",
      "sseKmsKeyId",
      "storageClass",
      "attributes",
    ],
    holesOption,
  ],
  http: ["user", "password", "token", "index", "caFile"],
  https: ["user", "password", "token", "index", "caFile"],
  webhdfs: ["user", "delegation", holesOption],
  swebhdfs: ["user", "delegation", "caFile", holesOption],
} as const;
/** Of all schemes: about the mount, not the store. In milliseconds; -1: never. */
const syncIntervalOption = "syncIntervalMs";

/**
 * @throws WeirError `InvalidArgument` for an address or option that makes no sense, `NotFound` or `NotDirectory` for a
 * missing directory, `PermissionDenied` for one that is closed. A bucket is not contacted.
 */
export async function openUfs(target: {
  readonly uri: string;
  readonly readOnly: boolean;
  readonly options: Readonly<Record<string, string>>;
  readonly warn?: Warn;
}): Promise<UnderFileSystem> {
  const address = parseUfsUri(target.uri);
  const known: readonly string[] = [...knownOptions[address.scheme], syncIntervalOption];
  const interval = target.options[syncIntervalOption];
  if (interval !== undefined && !/^(-1|\d{1,12})$/.test(interval)) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot use ${target.uri}: "${syncIntervalOption}" is "${interval}", wanted -1, or milliseconds from 0`,
    );
  }
  for (const option of Object.keys(target.options)) {
    if (known.includes(option)) continue;
    throw new WeirError(
      "InvalidArgument",
      `Cannot use ${target.uri}: "${option}" is no option of ${address.scheme} stores, wanted ${known.join(", ")}`,
    );
  }
  const ufs = await openAt(address, target);
  return target.readOnly && !ufs.readOnly ? readOnlyView(ufs) : ufs;
}

function openAt(
  address: UfsAddress,
  target: {
    readonly uri: string;
    readonly readOnly: boolean;
    readonly options: Readonly<Record<string, string>>;
    readonly warn?: Warn;
  },
): Promise<UnderFileSystem> {
  const { uri, options } = target;
  switch (address.scheme) {
    case "file":
      return LocalFileSystem.open(uri, address.directory);
    case "s3":
      return openS3(address, options, Date.now, target.warn);
    case "http":
    case "https":
      return openHttp(uri, address.url, options);
    case "webhdfs":
    case "swebhdfs":
      return openWebHdfs(uri, address, target);
  }
}

/**
 * Refuses what could not be mounted: also contacts the store, for at most 5 s.
 * @throws WeirError as `openUfs`, and `Unavailable`, `NotFound` or `PermissionDenied` from the store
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
