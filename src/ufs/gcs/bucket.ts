/**
 * Requests to one Google Cloud Storage bucket. Every upload or copy makes a new generation, and so a
 * new fingerprint; object-store/previous-fingerprints.ts keeps the old ones valid. A change of
 * metadata keeps the generation.
 *
 * Invariant: every change and download has a generation precondition. A request that is repeated or
 * arrives late therefore cannot replace or delete a newer object.
 */
import { randomBytes } from "node:crypto";
import { hasCode, undefinedOn, WeirError } from "../../lib/errors.ts";
import { encodeTags } from "../../lib/object-properties.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { requireExpected } from "../conditions.ts";
import { connectionError } from "../errors.ts";
import { discard } from "../http/client.ts";
import { below, compareKeys } from "../object-store/keys.ts";
import type { StoreOptions } from "../object-store/options.ts";
import { sendWhole, smallestPartBytes, untimed } from "../object-store/parts.ts";
import type { ObjectProperties, PropertyRequests } from "../object-store/properties.ts";
import {
  type Head,
  type ListedObject,
  type ListedPage,
  withMtime,
} from "../object-store/responses.ts";
import {
  type Download,
  type KeyRange,
  ObjectStore,
  pageLimit,
  type PutOptions,
} from "../object-store/store.ts";
import type { Conditional, OperationControl, ReadOptions, Warn } from "../types.ts";
import { AclKeeper } from "./acls.ts";
import {
  type Call,
  isValidKey,
  type JsonApi,
  jsonBody,
  type Query,
  unexpectedResponse,
} from "./api.ts";
import { CompositeUploads } from "./composite-upload.ts";
import { download } from "./download.ts";
import { Folders } from "./folders.ts";
import {
  fingerprintAt,
  type GcsHead,
  generationOf,
  headOf,
  listedObjectOf,
  propertiesOf,
  type Resource,
  resourceOf,
  tagsName,
} from "./resources.ts";
import { uploadInChunks, uploadWhole } from "./upload.ts";

/** Keeps each request short when a copy has to move data, as between storage classes. */
const maxBytesRewrittenPerCall = 256 * 1024 ** 2;
/** A change of metadata gives an object no new time, so a listing must show the rights themselves. */
const listedFields =
  "items(name,size,generation,timeCreated,storageClass,metadata),prefixes,nextPageToken";

interface Listing {
  readonly items?: Resource[];
  readonly prefixes?: string[];
  readonly nextPageToken?: string;
}

type RewriteStep =
  | { done: true; resource: Resource }
  | { done: false; rewriteToken?: string; totalBytesRewritten: string };

export class GcsBucket extends ObjectStore {
  readonly root: string;
  readonly options: StoreOptions;
  readonly hasBatchDelete = false;
  readonly toError = connectionError;
  override readonly unsafeNames = () => /[\r\n]/;
  override readonly hasStorageClass = (name: string) =>
    Promise.resolve(["NEARLINE", "COLDLINE", "ARCHIVE"].includes(name));
  override readonly enforces = () => Promise.resolve(true);
  readonly #api: JsonApi;
  readonly #acls: AclKeeper;
  readonly #folders: Folders;
  readonly #composites: CompositeUploads;

  readonly properties: PropertyRequests = {
    of: ({ head }) => Promise.resolve(propertiesOf((head as GcsHead).resource)),
    tagsOf: async (key, operation) => {
      const found = await this.#find(key, { operation });
      return found && Object.fromEntries(new URLSearchParams(propertiesOf(found).Tagging));
    },
    setTags: async (key, tags, operation) => {
      const metadata = { [tagsName]: encodeTags(tags) ?? null };
      await this.#patch(key, metadata, { operation }).catch(undefinedOn("NotFound"));
      return true;
    },
  };

  constructor(api: JsonApi, root: string, options: StoreOptions, warn: Warn) {
    super();
    this.#api = api;
    this.#folders = new Folders(api);
    this.#composites = new CompositeUploads(
      api,
      (key, call, send) => this.#change(key, call, send, { assumed: { generation: 0 } }),
      (operation) => this.#probe(operation),
    );
    this.root = root;
    this.options = options;
    const warning = `Cannot keep ACLs in gs://${api.bucket}, so objects that are changed through Weir become private. Hint: grant roles/storage.objectAdmin`;
    // The roles for objects cannot read the bucket's settings, but an object's creator sees its ACL.
    this.#acls = new AclKeeper(
      async (operation) => Boolean((await this.#probe(operation)).acl?.length),
      () => warn(warning),
    );
  }

  async checkWritable(operation: string): Promise<void> {
    await this.#probe(operation);
  }

  /** Creates an empty object, deletes it, and returns its description. */
  async #probe(operation: string): Promise<Resource> {
    // The service allows one write per second to a name, so workers must not share one.
    const key = `${below(this.root)}${temporaryPrefix}${randomBytes(8).toString("hex")}`;
    await this.putEmpty(key, {}, operation);
    const found = await this.#find(key, { operation });
    if (found === undefined)
      throw new WeirError("Busy", `${operation}: a temporary object was deleted`);
    await this.delete(key, operation, fingerprintAt(key, found.generation));
    return found;
  }

  close(): void {
    this.#api.close();
  }

  async head(key: string, operation: string, signal?: AbortSignal): Promise<Head | undefined> {
    const found = await this.#find(key, { operation, signal });
    return found && headOf(found);
  }

  async get(key: string, wanted: ReadOptions): Promise<Download | undefined> {
    const { fingerprint, signal } = wanted;
    const operation = `Cannot read "${key}" in gs://${this.#api.bucket}`;
    const call = { operation, signal };
    let generation = fingerprint && generationOf(key, fingerprint);
    if (!generation) {
      const found = await this.#find(key, call);
      if (found === undefined) throw noSuchObject(call);
      if (fingerprint !== undefined)
        throw new WeirError("Stale", `${operation}: the object has changed`);
      generation = String(found.generation);
    }
    return download(this.#api, { ...wanted, key, generation }, call);
  }

  async listPage(range: KeyRange, operation: string, signal?: AbortSignal): Promise<ListedPage> {
    const { prefix, delimiter, startAfter, limit } = range;
    // Unlike `startAfter`, `startOffset` is inclusive.
    const maxResults = Math.min(pageLimit, limit + (startAfter === undefined ? 0 : 1));
    const query = { prefix, delimiter, startOffset: startAfter, maxResults, fields: listedFields };
    const keys: ListedObject[] = [];
    const prefixes = new Set<string>();
    let { token } = range;
    let isOverlong: boolean;
    do {
      const {
        items = [],
        prefixes: found = [],
        nextPageToken,
      } = await this.#api.json<Listing>(
        { method: "GET", path: this.#api.objectsPath, query: { ...query, pageToken: token } },
        { operation, signal },
      );
      for (const item of items)
        if (item.name !== startAfter) keys.push({ ...listedObjectOf(item), head: headOf(item) });
      for (const each of found) prefixes.add(each);
      token = nextPageToken || undefined;
      // Emulators add the prefixes of later pages, whose objects callers would then skip.
      isOverlong = items.length + found.length > maxResults;
    } while (token !== undefined && isOverlong);
    const lastKey = [keys.at(-1)?.key ?? "", ...prefixes].sort(compareKeys).at(-1)!;
    return { keys, prefixes: [...prefixes], lastKey, token };
  }

  async put(
    key: string,
    source: AsyncIterable<Uint8Array>,
    upload: PutOptions,
    operation: string,
  ): Promise<string> {
    const call = { ...upload, memory: this.memory, operation };
    const { properties } = upload;
    try {
      if (upload.size <= smallestPartBytes) {
        return await sendWhole(source, call, (body) => this.#putWhole(key, properties, body, call));
      }
      const isComposite = await untimed(upload, this.#composites.suits(key, upload, operation));
      const send = (ifGenerationMatch: string | number) => {
        const object = { key, properties, acls: this.#acls, ifGenerationMatch };
        return isComposite
          ? this.#composites.upload(object, source, call)
          : uploadInChunks(this.#api, object, source, call);
      };
      // The source can be read only once.
      return await this.#change(key, call, send, { attempts: 1 });
    } catch (thrown) {
      throw connectionError(thrown, operation, upload.signal);
    }
  }

  async putEmpty(key: string, Metadata: Record<string, string>, operation: string): Promise<void> {
    await this.#putWhole(key, { Metadata }, Buffer.alloc(0), { operation });
  }

  copy(
    source: string,
    target: string,
    head: Head,
    operation: string,
    given?: ObjectProperties,
    control: Conditional = {},
  ): Promise<string> {
    const call = { ...control, operation };
    const { resource } = head as GcsHead;
    const stored = propertiesOf(resource);
    const own = given ?? stored;
    const Metadata = withMtime(head, own.Metadata);
    if (source === target) {
      const changed = Object.entries(Metadata).filter(
        ([name, value]) => value !== stored.Metadata?.[name],
      );
      return this.#patch(
        target,
        Object.fromEntries(changed),
        { ...call, expected: head.ETag },
        resource,
      );
    }
    // A hidden copy is given no ACL, but must not have more readers than its source.
    const wanted = {
      ...stored.native,
      ...resourceOf({ ...own, Metadata, nativeAcl: own.nativeAcl ?? stored.nativeAcl }),
    };
    return this.#change(target, call, (ifGenerationMatch) => {
      const query = {
        ifGenerationMatch,
        ifSourceGenerationMatch: resource.generation,
        destinationKmsKeyName: own.SSEKMSKeyId,
        maxBytesRewrittenPerCall,
      };
      return this.#acls.create(wanted, operation, (each, destinationPredefinedAcl) =>
        this.#rewrite({ source, target }, { ...query, destinationPredefinedAcl }, each, call),
      );
    });
  }

  async delete(
    key: string,
    operation: string,
    fingerprint?: string,
    onRefused?: () => void,
  ): Promise<void> {
    const call = { operation };
    const ifGenerationMatch =
      fingerprint === undefined
        ? (await this.#find(key, call))?.generation
        : generationOf(key, fingerprint);
    if (ifGenerationMatch === undefined) return;
    // The parameter `generation` would destroy the version that a versioned bucket is meant to keep.
    await this.#api
      .send(
        { method: "DELETE", path: this.#api.pathOf(key, call), query: { ifGenerationMatch } },
        call,
      )
      .then(discard, (thrown: unknown) => {
        if (hasCode(thrown, "Stale")) onRefused?.();
        else if (!hasCode(thrown, "NotFound")) throw thrown;
      });
  }

  override pruneDirectories(key: string, control: OperationControl, operation: string) {
    return this.#folders.prune(below(key), { ...control, operation });
  }

  async #find(key: string, call: Call): Promise<Resource | undefined> {
    if (!isValidKey(key)) return undefined;
    // The full projection has the ACL, if there is one and the credentials may read it.
    const found = await this.#api
      .json(
        { method: "GET", path: this.#api.pathOf(key, call), query: { projection: "full" } },
        call,
      )
      .catch(undefinedOn("NotFound"));
    return found && described(key, found, call);
  }

  #putWhole(key: string, properties: ObjectProperties, body: Buffer, call: Call & Conditional) {
    const { expected } = call;
    const generation = expected === null ? 0 : expected && generationOf(key, expected);
    const send = (ifGenerationMatch: string | number) =>
      uploadWhole(this.#api, { key, properties, acls: this.#acls, ifGenerationMatch }, body, call);
    const assumed = generation === 0 || generation ? { generation } : undefined;
    return this.#change(key, call, send, { assumed });
  }

  /** Sets the given metadata and keeps the rest. A null value removes a name. */
  #patch(
    key: string,
    metadata: Resource["metadata"],
    call: Call & Conditional,
    assumed?: Resource,
  ): Promise<string> {
    const send = (
      ifGenerationMatch: string | number,
      seen: Resource | undefined,
    ): Promise<Resource> => {
      if (seen === undefined) throw noSuchObject(call);
      const query = {
        ifGenerationMatch,
        ifMetagenerationMatch: seen.metageneration,
        projection: "noAcl",
      };
      const path = this.#api.pathOf(key, call);
      return this.#api.json({ method: "PATCH", path, query, ...jsonBody({ metadata }) }, call);
    };
    return this.#change(key, call, send, { assumed });
  }

  async #rewrite(
    { source, target }: { source: string; target: string },
    query: Query,
    resource: Resource,
    call: Call,
  ): Promise<Resource> {
    const api = this.#api;
    const path =
      api.pathOf(source, call) + api.pathOf(target, call).replace("storage/v1", "rewriteTo");
    let rewriteToken: string | undefined;
    do {
      const step: RewriteStep = await api.json(
        { method: "POST", path, query: { ...query, rewriteToken }, ...jsonBody(resource) },
        call,
      );
      if (step.done) return step.resource;
      call.onProgress?.(Math.floor(Number(step.totalBytesRewritten) / 1024 ** 2));
      ({ rewriteToken } = step);
    } while (rewriteToken);
    throw new WeirError("ProtocolError", `${call.operation}: the server did not finish the copy`);
  }

  /**
   * Creates or changes the object at `key`, conditionally on the version `assumed`, or else on the
   * one seen just before. Returns its fingerprint.
   * @throws WeirError `Conflict` unless it has the expected version, `Stale` if the source of a
   *   copy has changed
   */
  async #change(
    key: string,
    call: Call & Conditional,
    send: (ifGenerationMatch: string | number, seen: Resource | undefined) => Promise<Resource>,
    {
      attempts = policies.costlyRace.attempts,
      assumed,
    }: { attempts?: number; assumed?: Resource | undefined } = {},
  ): Promise<string> {
    const look = async () => {
      const found = await this.#find(key, call);
      requireExpected(call.expected, found && fingerprintAt(key, found.generation), call.operation);
      return found;
    };
    let seen = assumed ?? (await look());
    const retry = new Retry({ ...policies.costlyRace, attempts });
    do {
      try {
        const made = await send(seen?.generation ?? 0, seen);
        const { generation, timeCreated } = described(key, made, call);
        if (timeCreated) call.onWritten?.(Math.floor(Date.parse(timeCreated) / 1000));
        return fingerprintAt(key, generation);
      } catch (thrown) {
        if (!hasCode(thrown, "Stale", "NotFound")) throw thrown;
        const now = await look();
        if (now?.generation === seen?.generation && now?.metageneration === seen?.metageneration)
          throw thrown;
        seen = now;
      }
    } while (await retry.again());
    throw new WeirError("Busy", `${call.operation}: other clients keep overwriting the object`);
  }
}

/** @throws WeirError `ProtocolError` unless the resource is a generation of the object at `key` */
function described(key: string, resource: Resource | undefined, call: Call): Resource {
  if (resource?.name === key && resource.generation !== undefined) return resource;
  throw unexpectedResponse(call);
}

function noSuchObject({ operation }: Call): WeirError {
  return new WeirError("NotFound", `${operation}: there is no such object`);
}
