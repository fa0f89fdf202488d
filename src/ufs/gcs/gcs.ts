/** A UFS on a Google Cloud Storage bucket or prefix. */
import { mountRefusal } from "../errors.ts";
import { maxHoleBytes } from "../holes.ts";
import { maxSockets } from "../transfers/bulk-client.ts";
import { loadCaCertificates } from "../http/ca-certificates.ts";
import { HttpClient } from "../http/client.ts";
import type { StoreClock } from "../object-store/clock.ts";
import { type HiddenKey, withEncryption } from "../object-store/encrypting-store.ts";
import { ObjectFileSystem } from "../object-store/file-system.ts";
import { flagReader, readDefaults } from "../object-store/options.ts";
import type { UnderFileSystem, Warn } from "../types.ts";
import { JsonApi } from "./api.ts";
import { GcsBucket } from "./bucket.ts";
import { authorizerFor } from "./credentials.ts";
import type { OnRequest } from "../request-kinds.ts";

/** Opens the UFS without contacting it. @throws WeirError `InvalidArgument` for bad options */
export async function openGcs(
  { bucket, prefix }: { readonly bucket: string; readonly prefix: string },
  options: Readonly<Record<string, string>>,
  warn: Warn = () => undefined,
  hiddenKey?: HiddenKey,
  storeClock?: StoreClock,
  onRequest?: OnRequest,
): Promise<UnderFileSystem> {
  const uri = prefix === "" ? `gs://${bucket}` : `gs://${bucket}/${prefix}`;
  const refuse = mountRefusal(uri);
  const attributes = flagReader(options, refuse)("attributes", true);
  const defaults = readDefaults(options, refuse);
  const { endpoint = "https://storage.googleapis.com" } = options;
  if (!/^https?:\/\/[^/\\?#@]+\/?$/.test(endpoint) || !URL.canParse(endpoint)) {
    throw refuse('the endpoint is not a URL without a path, such as "http://127.0.0.1:4443"');
  }
  const { origin } = new URL(endpoint);
  const authorize = await authorizerFor(origin, options, refuse);
  const ca = await loadCaCertificates(options["caFile"], refuse);
  const http = await HttpClient.create(ca, undefined, maxSockets);
  http.onRequest = onRequest;
  const api = new JsonApi({ http, origin, bucket, authorize, storeClock });
  const objects = new GcsBucket(api, prefix, { attributes, defaults, updatesInPlace: true }, warn);
  const store = withEncryption(objects, hiddenKey, options, refuse);
  return new ObjectFileSystem(uri, store, maxHoleBytes(options, refuse));
}
