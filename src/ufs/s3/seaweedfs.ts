/**
 * Makes SeaweedFS's S3 gateway behave like S3. It serves a tree of real directories, in which keys
 * are paths, markers have no metadata, and a directory outlives its objects. Requests to other
 * servers are unchanged.
 *
 * Invariant: no key is sent that the server would resolve to another one. A file named `..\secret`
 * would otherwise be outside its directory, or even outside the mount.
 */
import type { PutObjectCommandInput } from "@aws-sdk/client-s3";
import pMap from "p-map";
import { sleep } from "../../lib/clock.ts";
import { pagesOf } from "../../lib/collections/pages.ts";
import { unknownType } from "../../lib/content-types.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { escapePrefix } from "../../lib/escaped-names.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { httpStatusOf, requirePermit } from "../errors.ts";
import { below } from "../object-store/keys.ts";
import { untimed } from "../object-store/parts.ts";
import { type Head, objectFingerprint } from "../object-store/responses.ts";
import { pageLimit } from "../object-store/store.ts";
import { requestConcurrency } from "../resilience/retries.ts";
import type { OperationControl, ReadOptions, WriteOptions } from "../types.ts";
import { Bucket } from "./bucket.ts";
import { RemovedDirectories } from "./removed-directories.ts";

const backslash = /\\/;
const ambiguousKey = /\\|(^|\/)(\/|\.\.?(\/|$))/;
/** A marker keeps only its Content-Type, so its metadata is stored there, as a parameter. */
const metadataParameter = /; weir-metadata="([^"]*)"$/;

export class SeaweedAwareBucket extends Bucket {
  readonly #removed: RemovedDirectories;

  constructor(...[connection, options]: ConstructorParameters<typeof Bucket>) {
    super(connection, options);
    this.#removed = new RemovedDirectories(connection, this);
    connection.client.middlewareStack.add(
      (next) => (args) =>
        next(
          this.#isSeaweed ? { ...args, input: adapted(args.input as PutObjectCommandInput) } : args,
        ),
      { step: "initialize", name: "adaptToSeaweedFs" },
    );
  }

  get #isSeaweed(): boolean {
    return this.serverKind() === "seaweedfs";
  }

  override mayHaveDirectories(): boolean {
    return this.#isSeaweed || this.serverKind() === undefined;
  }

  override unsafeNames(): RegExp | undefined {
    return this.#isSeaweed ? backslash : undefined;
  }

  override async learnNames(path: string, operation: string): Promise<void> {
    if (this.serverKind() !== undefined) return;
    // The key of any other path is the same on all servers.
    if (/\\|\.(\/|$)/.test(path) || path.includes(escapePrefix))
      await this.hasBelow(this.root, operation);
  }

  override async head(...[key, ...rest]: Parameters<Bucket["head"]>) {
    const head = await super.head(key, ...rest);
    return head && this.#isSeaweed && key.endsWith("/") ? markerOf(head) : head;
  }

  override async get(key: string, wanted: ReadOptions) {
    try {
      return await super.get(key, wanted);
    } catch (thrown) {
      // If-Match also fails for a missing object.
      const operation = `Cannot read "${key}"`;
      const mayBeMissing = this.#isSeaweed && httpStatusOf(thrown) === 412;
      if (!mayBeMissing || (await this.head(key, operation, wanted.signal))) throw thrown;
      throw new WeirError("NotFound", `${operation}: there is no such object`);
    }
  }

  override async listPage(...[range, ...rest]: Parameters<Bucket["listPage"]>) {
    const directory = range.prefix.replace(/[^/]*$/, "");
    if (!this.#isSeaweed || !ambiguousKey.test(directory)) return super.listPage(range, ...rest);
    return { keys: [], prefixes: [], lastKey: "", token: undefined };
  }

  override put(...all: Parameters<Bucket["put"]>) {
    const [key, , control, operation] = all;
    return super.put(...all).catch(this.#makeRoom(key, control, operation));
  }

  override copy(...all: Parameters<Bucket["copy"]>) {
    const [, key, , operation, , control = {}] = all;
    return super.copy(...all).catch(this.#makeRoom(key, control, operation));
  }

  /**
   * Returns the error handler of a write. A directory without objects does not exist in S3's terms,
   * but fails every If-None-Match. Removing it lets the next attempt succeed.
   */
  #makeRoom(key: string, control: OperationControl, operation: string) {
    return async (thrown: unknown): Promise<never> => {
      if (hasCode(thrown, "Busy") && !key.endsWith("/"))
        await this.pruneDirectories(key, control, operation);
      throw thrown;
    };
  }

  protected override canCopy(source: string, etag: string): boolean {
    // The condition of a copy never matches the ETag of a multipart upload.
    return !this.#isSeaweed || !(source.endsWith("/") || etag.includes("-"));
  }

  protected override async waitForName(
    key: string,
    control: OperationControl & Pick<WriteOptions, "untimed">,
    operation: string,
  ) {
    if (!this.#isSeaweed || key.endsWith("/")) return;
    const delayMs = await this.#removed.delayMs(key, operation);
    if (delayMs > 0) await untimed(control, sleep(delayMs, control.signal));
    requirePermit(control, operation);
  }

  override async delete(
    key: string,
    operation: string,
    fingerprint?: string,
    onRefused?: () => void,
  ) {
    if (this.#isSeaweed && key.endsWith("/")) await this.#removed.record(key, operation);
    return super.delete(key, operation, fingerprint, onRefused);
  }

  override async deleteMany(...[objects, control, operation]: Parameters<Bucket["deleteMany"]>) {
    const markers = this.#isSeaweed ? objects.filter(({ key }) => key.endsWith("/")) : [];
    await pMap(markers, ({ key }) => this.#removed.record(key, operation), requestConcurrency);
    return super.deleteMany(objects, control, operation);
  }

  override async pruneDirectories(key: string, control: OperationControl, operation: string) {
    if (!this.#isSeaweed) return;
    const range = { prefix: below(key), delimiter: "/", limit: pageLimit };
    const fetch = (token?: string) => this.list({ ...range, token }, operation);
    for await (const { keys, prefixes } of pagesOf(fetch, ({ token }) => token)) {
      if (keys.length > 0) return;
      for (const each of prefixes)
        await this.pruneDirectories(each.slice(0, -1), control, operation);
    }
    const directory = await super.head(below(key), operation);
    if (directory === undefined || markerOf(directory) !== undefined) return;
    requirePermit(control, operation);
    // The server keeps a directory that is not empty. An empty fingerprint sends no condition,
    // which a directory without a marker would fail.
    await this.delete(below(key), operation, "").catch(ignoreRefusal);
  }
}

function requireUnambiguous(key: string): void {
  if (!ambiguousKey.test(key)) return;
  throw new WeirError("InvalidArgument", `Cannot use "${key}": SeaweedFS cannot hold such a key`);
}

/** Checks the key of any request, and encodes the metadata of a new marker. */
function adapted<Input extends PutObjectCommandInput>(input: Input): Input {
  const { Key = "", Metadata, ContentType = unknownType } = input;
  requireUnambiguous(Key);
  if (!Key.endsWith("/") || Metadata === undefined) return input;
  const encoded = new URLSearchParams(Metadata).toString();
  // The condition would also fail for a directory that has no marker yet.
  return {
    ...input,
    IfNoneMatch: undefined,
    ContentType: `${ContentType}; weir-metadata="${encoded}"`,
  };
}

/** Decodes the description of a directory. Returns undefined if it has no marker. */
function markerOf(head: Head): Head | undefined {
  // That is the ETag of an upload of no parts.
  if (objectFingerprint(head).endsWith("-0")) return undefined;
  const found = metadataParameter.exec(head.ContentType ?? "");
  if (found === null) return head;
  const Metadata = Object.fromEntries(new URLSearchParams(found[1]));
  return { ...head, ContentType: found.input.slice(0, found.index), Metadata };
}
