/**
 * The properties of an object: HTTP headers, user metadata, tags, ACL grants, encryption and
 * storage class. S3 resets them with every upload and most of them with every copy, so they are
 * read from the old object and sent with the request that creates the new one.
 *
 * Invariants
 * 1. An object never exists without its headers and grants. Tags may follow in a second request,
 *    on servers that ignore them in copies and multipart uploads.
 * 2. Tags or grants that the credentials cannot read or write cause a warning, not a failed write.
 */
import { isDeepStrictEqual } from "node:util";
import type {
  GetObjectAclCommandOutput,
  PutObjectCommandInput,
  S3Client,
} from "@aws-sdk/client-s3";
import { httpStatusOf, isNoSuchObject, s3Error } from "../errors.ts";
import {
  encryptionOf,
  grantFieldOf,
  grantFields,
  headerFields,
  type ObjectProperties,
  type Tags,
  userMetadataOf,
} from "../object-store/properties.ts";
import type { Head, ObjectHead } from "../object-store/responses.ts";
import { percentEncoded, textOf } from "../paths.ts";
import type { Warn } from "../types.ts";
import { Denials } from "./denials.ts";
import { createsObject, type Sdk } from "./middleware.ts";
import type { ServerKind } from "./server-kind.ts";
import { archiveClasses } from "./options.ts";
import { encodeTags, isSignable } from "../../lib/object-properties.ts";

/** The kinds of optional requests, named by the start of their warnings. */
const readingTags = "Cannot read the tags";
const writingTags = "Cannot write the tags";
const readingAcl = "Cannot read the ACL";

/** Returns the CopyObject metadata and tagging directives that give the copy `properties`. */
export function copyDirectives(
  head: Head,
  properties: ObjectProperties,
  kind: ServerKind | undefined,
) {
  const mayLoseTags = properties.tagsUnknown === true && kind !== "aws" && kind !== "minio";
  const isUnchanged = isDeepStrictEqual({ ...properties, ...headersOf(head) }, properties);
  return {
    // Use COPY to preserve tags that we cannot read: Ceph drops them if the metadata is replaced.
    MetadataDirective: mayLoseTags && isUnchanged ? "COPY" : "REPLACE",
    TaggingDirective: properties.Tagging === undefined ? undefined : "REPLACE",
  } as const;
}

export interface PropertiesOptions {
  readonly sdk: Sdk;
  readonly client: S3Client;
  readonly bucket: string;
  readonly warn: Warn;
  readonly nowMs: () => number;
}

interface ServerTraits {
  readonly isMinio: () => boolean;
}

/** Reads the properties of one bucket's objects. */
export class BucketProperties {
  readonly #options: PropertiesOptions & ServerTraits;
  readonly #warned = new Set<string>();
  readonly #denials: Denials;
  /** The `Metadata` of requests that succeeded only without Weir's part of it. */
  readonly #trimmed = new WeakSet<object>();
  /** False once the bucket has said that ACLs are disabled, which is the default on AWS. */
  #hasAcls = true;
  /** False once the server has accepted an upload only without a checksum's header. */
  #hasChecksums = true;

  constructor(options: PropertiesOptions & ServerTraits) {
    this.#options = options;
    this.#denials = new Denials(options.nowMs);
    options.client.middlewareStack.add(
      (next, context) => (args) =>
        createsObject(context.commandName)
          ? this.#create(args.input as PutObjectCommandInput, (given) =>
              this.#tryChecksum(given, (input) => next({ ...args, input })),
            )
          : next(args),
      { step: "initialize", name: "omitRejectedProperties", priority: "high" },
    );
  }

  /**
   * Returns all properties of an object: those in its HEAD response, plus its tags and ACL, which
   * take one request each.
   */
  async of(
    { key, head }: ObjectHead,
    operation: string,
    { withoutGrants = false } = {},
  ): Promise<ObjectProperties> {
    const { sdk, client, bucket } = this.#options;
    const object = { Bucket: bucket, Key: key, VersionId: head.pinnedVersion };
    // MinIO has no ACLs, and shows the number of tags even to those who may not read them.
    const isMinio = this.#options.isMinio();
    const isUntagged = isMinio && !head.TagCount && head.lacksMetadata !== true;
    const getAcl = new sdk.GetObjectAclCommand(object);
    // AWS counts the tags only for those who may read them.
    const skipsTags = this.#denials.has(readingTags, key) && (isMinio || !head.TagCount);
    const skipsAcl =
      withoutGrants || !this.#hasAcls || isMinio || this.#denials.has(readingAcl, key);
    const [tags, acl] = await Promise.all([
      isUntagged ? {} : skipsTags ? undefined : this.tagsOf(key, operation, head.pinnedVersion),
      skipsAcl ? undefined : this.#optional(readingAcl, key, operation, client.send(getAcl)),
    ]);
    return {
      ...headersOf(head),
      ...grantsOf(acl?.Grants),
      Tagging: tags && encodeTags(tags),
      tagsUnknown: tags === undefined,
    };
  }

  /** Returns whether an object that was created with these properties had no room for attributes. */
  wasTrimmed({ Metadata }: ObjectProperties): boolean {
    return Metadata !== undefined && this.#trimmed.has(Metadata);
  }

  /** Sets the tags after a copy or a multipart upload, where Ceph ignores them. */
  async restoreTags(key: string, { Tagging }: ObjectProperties, operation: string): Promise<void> {
    if (Tagging === undefined || this.#denials.has(writingTags, key)) return;
    await this.setTags(key, Object.fromEntries(new URLSearchParams(Tagging)), operation);
  }

  async tagsOf(key: string, operation: string, VersionId?: string): Promise<Tags | undefined> {
    const { sdk, client, bucket } = this.#options;
    const command = new sdk.GetObjectTaggingCommand({ Bucket: bucket, Key: key, VersionId });
    const found = await this.#optional(readingTags, key, operation, client.send(command));
    const pairs = (found?.TagSet ?? []).map(({ Key = "", Value = "" }) => [Key, Value] as const);
    return found && Object.fromEntries(pairs);
  }

  async setTags(key: string, tags: Tags, operation: string): Promise<boolean> {
    const { sdk, client, bucket } = this.#options;
    const object = { Bucket: bucket, Key: key };
    const TagSet = Object.entries(tags).map(([Key, Value]) => ({ Key, Value }));
    // An empty set also deletes the tags. After DeleteObjectTagging, Ceph would list no ETag.
    const sent = client.send(new sdk.PutObjectTaggingCommand({ ...object, Tagging: { TagSet } }));
    await this.#optional(writingTags, key, operation, sent);
    return sent.then(() => true, isNoSuchObject);
  }

  /** Awaits a request, and returns undefined after a rejection or for a missing object. */
  async #optional<T>(failure: string, key: string, operation: string, request: Promise<T>) {
    try {
      const response = await request;
      this.#denials.noteAllowed(failure);
      return response;
    } catch (thrown) {
      if (isRejection(thrown)) this.#warn(failure, key, thrown);
      else if (!isNoSuchObject(thrown)) throw s3Error(thrown, operation);
      if (isDenial(thrown)) this.#denials.noteDenied(failure, key);
      return undefined;
    }
  }

  /**
   * Sends a request again without its checksum if the server objects to that. A server may not know
   * the header, and the value comes from an attribute that the file's writers can set.
   */
  async #tryChecksum<T>(
    input: PutObjectCommandInput,
    send: (input: PutObjectCommandInput) => Promise<T>,
  ): Promise<T> {
    const fields = Object.keys(input).filter((field) => field.startsWith("Checksum"));
    if (fields.length === 0) return send(input);
    const plain = { ...input, ...Object.fromEntries(fields.map((field) => [field, undefined])) };
    if (!this.#hasChecksums) return send(plain);
    try {
      return await send(input);
    } catch (thrown) {
      const { name } = thrown as Error;
      if (!/Digest|Checksum|^Invalid(Argument|Request)$|^NotImplemented$/.test(name)) throw thrown;
      const response = await send(plain);
      if (name === "NotImplemented") this.#hasChecksums = false;
      this.#warn("Cannot write the checksum", input.Key!, thrown);
      return response;
    }
  }

  /** Sends a request that creates an object; if it is rejected, tries without grants or tags. */
  async #create<T>(
    input: PutObjectCommandInput,
    send: (input: PutObjectCommandInput) => Promise<T>,
  ): Promise<T> {
    const key = input.Key!;
    const omissions = omissionsOf(input, "");
    const known = omissions.findLast(([what]) => this.#denials.has(writing(what, input), key));
    try {
      if (known !== undefined) return await send({ ...input, ...known[1] });
      const response = await send(input);
      for (const [what] of omissions) this.#denials.noteAllowed(writing(what, input));
      return response;
    } catch (thrown) {
      if (!isRejection(thrown)) throw thrown;
      const { name } = thrown as Error;
      if (name === "AccessControlListNotSupported") this.#hasAcls = false;
      for (const [what, omitted] of omissionsOf(input, name)) {
        try {
          const response = await send({ ...input, ...omitted });
          if ("Metadata" in omitted && input.Metadata) this.#trimmed.add(input.Metadata);
          if (this.#hasAcls || what !== "ACL") this.#warn(`Cannot write the ${what}`, key, thrown);
          // A copy that names no tags may have been denied for those of its source.
          const isNamed = what === "ACL" || input.Tagging !== undefined;
          if (isDenial(thrown) && isNamed) this.#denials.noteDenied(writing(what, input), key);
          return response;
        } catch (again) {
          // The size was not the final obstacle, and callers treat a denial differently.
          if (!isRejection(again) || name === "MetadataTooLarge") throw again;
        }
      }
      throw thrown;
    }
  }

  /** Warns once for each kind of failure: it is usually the same for every object. */
  #warn(failure: string, key: string, thrown: unknown): void {
    if (this.#warned.has(failure)) return;
    this.#warned.add(failure);
    const { bucket, warn } = this.#options;
    const { message } = s3Error(thrown, `${failure} of s3://${bucket}/${key}`);
    warn(`${message}; objects that are changed through Weir may lose this metadata`);
  }
}

/** Lists the properties to omit when retrying a rejected request, smallest loss first. */
function omissionsOf(input: ObjectProperties, errorName: string): [string, object][] {
  if (errorName === "MetadataTooLarge") {
    return [["mode, owner and mtime", { Metadata: userMetadataOf(input) }]];
  }
  const noGrants = Object.fromEntries(grantFields.map((field) => [field, undefined]));
  const noTags = { Tagging: undefined, TaggingDirective: "REPLACE" };
  const hasGrants = grantFields.some((field) => input[field] !== undefined);
  // A copy inherits the tags of its source, so it may have tags even if the request sets none.
  const hasTags = input.Tagging !== undefined || "CopySource" in input;
  const omissions: [string, object][] = [];
  if (hasGrants) omissions.push(["ACL", noGrants]);
  if (hasTags) omissions.push(["tags", noTags]);
  if (hasGrants && hasTags) omissions.push(["ACL and tags", { ...noGrants, ...noTags }]);
  return omissions;
}

/** Names a kind of write with its values, because a bucket may deny only some, such as public grants. */
function writing(what: string, input: ObjectProperties): string {
  const grants = what === "tags" ? [] : grantFields.map((field) => input[field]);
  return JSON.stringify([what, grants, what === "ACL" ? "" : input.Tagging]);
}

/** Returns whether a rejection is likely to apply to other objects too. A 400 concerns one request. */
function isDenial(thrown: unknown): boolean {
  return isRejection(thrown) && httpStatusOf(thrown) !== 400;
}

/** Returns whether the request is forbidden or unsupported, as opposed to a transient failure. */
function isRejection(thrown: unknown): boolean {
  const isTransient = /Token|Timeout|AccessKey|Signature|Skewed/.test((thrown as Error).name);
  return !isTransient && [400, 403, 405, 501].includes(httpStatusOf(thrown) ?? 0);
}

/** Returns the properties in a HEAD response. Node decodes header values as latin1. */
function headersOf(head: Head): ObjectProperties {
  const { StorageClass, Metadata = {} } = head;
  const properties = encryptionOf(head);
  for (const field of headerFields) {
    if (head[field] === undefined) continue;
    // Percent-encode a value that cannot be signed. Browsers decode the escapes.
    const value = head[field];
    properties[field] = isSignable(value) ? textOf(value) : percentEncoded(value, /[\x80-\xff]/g);
  }
  // Do not carry over an archive storage class, because the new object would be unreadable.
  if (StorageClass !== undefined && !archiveClasses.includes(StorageClass)) {
    properties.StorageClass = StorageClass;
  }
  properties.Metadata = Object.fromEntries(
    Object.entries(Metadata).map(([name, value]) => [name, textOf(value)]),
  );
  return properties;
}

/** Converts an ACL to grant headers. Includes the owner, who may differ from Weir's account. */
function grantsOf(grants: GetObjectAclCommandOutput["Grants"] = []): ObjectProperties {
  const properties: ObjectProperties = {};
  for (const [permission, field] of Object.entries(grantFieldOf)) {
    const grantees = grants
      .filter(({ Permission }) => Permission === permission)
      .flatMap(({ Grantee: to }) => {
        if (to?.URI) return [`uri="${to.URI}"`];
        if (to?.ID) return [`id="${to.ID}"`];
        return to?.EmailAddress ? [`emailAddress="${to.EmailAddress}"`] : [];
      });
    if (grantees.length > 0) properties[field] = grantees.join(",");
  }
  return properties;
}
