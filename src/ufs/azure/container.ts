/**
 * Requests to one Azure Blob Storage container. Unlike S3, Azure gives a blob a new ETag with every
 * copy or change of metadata; object-store/previous-fingerprints.ts keeps the old ones valid.
 *
 * Invariant: uploads and copies are conditional on the expected version, or else on the one seen just
 * before, so a request that arrives late cannot replace a newer blob.
 */
import { isDeepStrictEqual } from "node:util";
import type { BlobRequestConditions, BlockBlobClient, ContainerClient } from "@azure/storage-blob";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { unsafeInAzure } from "../../lib/escaped-names.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { isRefusal } from "../../lib/ufs-failures.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { requireExpected } from "../conditions.ts";
import { requirePermit } from "../errors.ts";
import { below, timestampOf } from "../object-store/keys.ts";
import type { StoreOptions } from "../object-store/options.ts";
import { sendWhole, smallestPartBytes, withGrace } from "../object-store/parts.ts";
import type { ObjectProperties } from "../object-store/properties.ts";
import {
  fingerprintOf,
  type Head,
  type ListedPage,
  objectFingerprint,
  statOf,
  withMtime,
} from "../object-store/responses.ts";
import {
  type Download,
  type KeyRange,
  ObjectStore,
  type PutOptions,
} from "../object-store/store.ts";
import type { Conditional, ReadOptions, Warn } from "../types.ts";
import { stageBlocks } from "./blocks.ts";
import { download } from "./download.ts";
import { BlobLister } from "./listing.ts";
import { BlobProperties, creationOptions, headersOf, headOf } from "./properties.ts";
import { azureError, blobAt, ifMatch, ignoreServiceCodes, request } from "./requests.ts";

interface Connection {
  readonly client: ContainerClient;
  readonly disconnect: () => void;
  readonly root: string;
  readonly warn: Warn;
}

type ConditionalRequest<T> = (options: {
  abortSignal: AbortSignal;
  conditions: BlobRequestConditions;
}) => Promise<T>;

interface Written {
  readonly etag?: string;
  readonly lastModified?: Date;
}

export class Container extends ObjectStore {
  readonly root: string;
  readonly options: StoreOptions;
  readonly properties: BlobProperties;
  readonly hasBatchDelete = false;
  readonly toError = azureError;
  override readonly unsafeNames = () => unsafeInAzure;
  override readonly enforces = () => Promise.resolve(true);
  readonly #client: ContainerClient;
  readonly #disconnect: () => void;
  readonly #lister: BlobLister;

  constructor({ client, disconnect, root, warn }: Connection, options: StoreOptions) {
    super();
    this.root = root;
    this.options = options;
    this.properties = new BlobProperties(client, warn);
    this.#client = client;
    this.#disconnect = disconnect;
    this.#lister = new BlobLister(client);
  }

  async checkWritable(operation: string): Promise<void> {
    const key = `${below(this.root)}${temporaryPrefix}probe`;
    await this.putEmpty(key, {}, operation);
    // In an empty container, only this blob can show that the account is a Data Lake.
    await this.hasPrefix(key, operation).finally(() => this.delete(key, operation));
  }

  close(): void {
    this.#disconnect();
  }

  async head(key: string, operation: string, signal?: AbortSignal): Promise<Head | undefined> {
    const found = await this.#find(key, operation, signal);
    // Treat a hidden backup blob as missing until the copy that creates it has finished. Until then
    // it has metadata but no content.
    if (key.includes(temporaryPrefix) && (found?.copyStatus ?? "success") !== "success") return;
    return found && headOf(found);
  }

  async #find(key: string, operation: string, signal: AbortSignal | undefined) {
    const blob = blobAt(this.#client, key, operation);
    const found = await request(operation, signal, (options) =>
      blob.getProperties(options).catch(ignoreServiceCodes("BlobNotFound")),
    );
    if (found === undefined || (found.etag && found.contentLength !== undefined)) return found;
    throw new WeirError("ProtocolError", `${operation}: the response does not describe a blob`);
  }

  override describesDownloads(): boolean {
    return true;
  }

  async get(key: string, wanted: ReadOptions): Promise<Download | undefined> {
    const operation = `Cannot read "${key}" in az://${this.#client.containerName}`;
    const blob = blobAt(this.#client, key, operation);
    const found = await download(blob, wanted, operation).catch(async (thrown: unknown) => {
      // If-Match also fails when the blob is missing, so check whether it was changed or deleted.
      if (!hasCode(thrown, "Stale") || (await this.#find(key, operation, wanted.signal)))
        throw thrown;
      throw new WeirError("NotFound", `${operation}: there is no such blob`);
    });
    if (found !== undefined) wanted.onAttributes?.(statOf(found.head, this.options));
    return found;
  }

  listPage(range: KeyRange, operation: string, signal?: AbortSignal): Promise<ListedPage> {
    return this.#lister.list(range, operation, signal);
  }

  async put(
    key: string,
    source: AsyncIterable<Uint8Array>,
    upload: PutOptions,
    operation: string,
  ): Promise<string> {
    const blob = blobAt(this.#client, key, operation);
    const { tags, ...settings } = creationOptions(upload.properties);
    const parts = { ...upload, memory: this.memory, operation };
    const commit = async (send: ConditionalRequest<Written>) => {
      const written = await this.#replace(key, upload, operation, (options) =>
        send({ ...options, ...(tags && { tags }) }),
      ).catch(async (thrown: unknown) => {
        // Tags need a permission of their own, whose absence must not keep data from the UFS.
        if (tags === undefined || !isRefusal(thrown)) throw thrown;
        const untagged = await this.#replace(key, upload, operation, send);
        await this.properties.setTags(key, tags, operation);
        return untagged;
      });
      return reported(written, upload);
    };
    try {
      if (upload.size <= smallestPartBytes) {
        return await sendWhole(source, parts, (body) =>
          commit((options) => blob.upload(body, body.length, { ...options, ...settings })),
        );
      }
      const ids = await stageBlocks(blob, source, parts);
      return await commit((options) => blob.commitBlockList(ids, { ...options, ...settings }));
    } catch (thrown) {
      throw azureError(thrown, operation, upload.signal);
    }
  }

  async putEmpty(
    key: string,
    Metadata: Record<string, string>,
    operation: string,
    onWritten?: Conditional["onWritten"],
  ): Promise<void> {
    const blob = blobAt(this.#client, key, operation);
    const settings = creationOptions({ Metadata });
    const { lastModified } = await request(operation, undefined, (options) =>
      blob.upload("", 0, { ...options, ...settings }),
    );
    if (lastModified) onWritten?.(Math.floor(lastModified.getTime() / 1000));
  }

  async copy(
    source: string,
    target: string,
    head: Head,
    operation: string,
    given?: ObjectProperties,
    control: Conditional = {},
  ): Promise<string | undefined> {
    const own = given ?? (await this.properties.of({ key: source, head }, operation));
    const Metadata = withMtime(head, own.Metadata);
    const settings = creationOptions({ ...own, Metadata });
    const blob = blobAt(this.#client, target, operation);
    if (source === target) {
      const unchanged = { ...control, expected: objectFingerprint(head) };
      const written = await this.#replace(target, unchanged, operation, (options) =>
        blob.setMetadata(settings.metadata, options),
      );
      return reported(written, control);
    }
    const { url } = blobAt(this.#client, source, operation);
    const sourceConditions = ifMatch(objectFingerprint(head));
    const started = await this.#replace(target, control, operation, async (options) => {
      const poller = await blob.beginCopyFromURL(url, {
        ...options,
        ...settings,
        sourceConditions,
      });
      return poller.getOperationState() as { readonly copyId?: string };
    });
    const copied = await finishedCopy(blob, started.copyId, operation, control.signal);
    // Azure gives a copy the HTTP headers of its source, so changing them takes a second request.
    const headers = { ...headersOf(head), ...settings.blobHTTPHeaders };
    if (isDeepStrictEqual(headers, headersOf(head))) return reported(copied, control);
    if (copied.contentMD5 !== undefined) headers.blobContentMD5 = copied.contentMD5;
    const unchanged = { ...control, expected: fingerprintOf(copied.etag!) };
    const written = await this.#replace(target, unchanged, operation, (options) =>
      blob.setHTTPHeaders(headers, options),
    );
    return reported(written, control);
  }

  async delete(
    key: string,
    operation: string,
    fingerprint?: string,
    onRefused?: () => void,
  ): Promise<void> {
    const blob = blobAt(this.#client, key, operation);
    await request(operation, undefined, (options) =>
      blob
        .delete({ ...options, conditions: ifMatch(fingerprint) })
        .catch(ignoreServiceCodes("BlobNotFound"))
        .catch((thrown: unknown) => {
          ignoreServiceCodes("ConditionNotMet")(thrown);
          onRefused?.();
        }),
    );
  }

  /**
   * Sends a request that creates or changes the blob at `key`.
   * @throws WeirError `Conflict` unless it has the expected version, `Stale` if the source of a
   *   copy has changed
   */
  async #replace<T>(
    key: string,
    control: Conditional & { readonly size?: number },
    operation: string,
    send: ConditionalRequest<T>,
  ): Promise<T> {
    const look = async () => {
      const found = await this.#find(key, operation, control.signal);
      const fingerprint = found && fingerprintOf(found.etag!);
      requireExpected(control.expected, fingerprint, operation);
      return fingerprint;
    };
    let seen = control.expected === undefined ? await look() : (control.expected ?? undefined);
    const retry = new Retry(policies.costlyRace);
    do {
      const conditions = seen === undefined ? { ifNoneMatch: "*" } : ifMatch(seen);
      try {
        return await withGrace(control.signal, ({ abortSignal }) =>
          request(
            operation,
            abortSignal,
            (options) => {
              requirePermit(control, operation);
              return send({ ...options, conditions });
            },
            Math.min(control.size ?? 0, smallestPartBytes),
          ),
        );
      } catch (thrown) {
        if (!hasCode(thrown, "Stale", "NotFound")) throw thrown;
        const now = await look();
        if (now === seen) throw thrown;
        seen = now;
      }
    } while (await retry.again());
    throw new WeirError("Busy", `${operation}: other clients keep overwriting the blob`);
  }
}

/** Passes the time of a write to `onWritten`, and returns the blob's fingerprint. */
function reported({ etag, lastModified }: Written, { onWritten }: Conditional): string {
  if (lastModified !== undefined) onWritten?.(timestampOf(lastModified).sec);
  return fingerprintOf(etag!);
}

/**
 * Waits for a copy, which the service may run in the background, and describes the result.
 * @throws WeirError `Busy` if the copy has failed or another client has replaced it
 */
async function finishedCopy(
  blob: BlockBlobClient,
  copyId: string | undefined,
  operation: string,
  signal: AbortSignal | undefined,
) {
  for (const retry = new Retry(policies.slow); ;) {
    const found = await request(operation, signal, (options) => blob.getProperties(options));
    const status = found.copyId === copyId ? found.copyStatus : "replaced";
    if (status === "success") return found;
    if (status !== "pending")
      throw new WeirError("Busy", `${operation}: the copy ended as "${status}"`, {
        outcome: "unknown",
      });
    await retry.pause();
  }
}
