/** Sends generated requests to one bucket, and reduces the responses to comparable values. */
import { type GetObjectCommandOutput, type S3, S3ServiceException } from "@aws-sdk/client-s3";
import type { Input, Request } from "./requests.ts";

/** `status`, and either the error's `code` or the fields of the SDK's output. */
export type Outcome = Record<string, unknown> & { status: number };
export type Send = (name: string, input: Input) => Promise<Outcome>;

/** Times, regions, owners and opaque tokens, which no two servers share. */
const incomparable = new Set([
  "$metadata",
  "LastModified",
  "CreationDate",
  "Initiated",
  "Owner",
  "Initiator",
  "UploadId",
  "Location",
  "LocationConstraint",
  "BucketRegion",
  "ContinuationToken",
  "NextContinuationToken",
  "NextUploadIdMarker",
  "NextPartNumberMarker",
]);

export function senderOf(s3: S3): Send {
  const methods = s3 as unknown as Record<
    string,
    (input: Input) => Promise<GetObjectCommandOutput>
  >;
  return async (name, input) => {
    try {
      const output = await methods[name[0]!.toLowerCase() + name.slice(1)]!(input);
      const Body = await output.Body?.transformToString();
      return { ...output, Body, status: output.$metadata.httpStatusCode! };
    } catch (error) {
      if (!(error instanceof S3ServiceException)) throw error;
      return { status: error.$metadata.httpStatusCode!, code: error.name };
    }
  };
}

/** Removes the incomparable fields, the `ignored` ones and empty text, at any depth. */
export function comparable<T>(value: T, ignored: readonly string[] = []): T {
  const keep = (name: string, each: unknown) =>
    incomparable.has(name) || ignored.includes(name) || each === "" ? undefined : each;
  return JSON.parse(JSON.stringify(value, keep)) as T;
}

interface Upload {
  readonly Key: unknown;
  readonly UploadId: unknown;
  readonly etags: Map<unknown, unknown>;
}

export class Endpoint {
  readonly #send: Send;
  readonly #bucket: string;
  readonly #uploads: Upload[] = [];

  constructor(send: Send, bucket: string) {
    this.#send = send;
    this.#bucket = bucket;
  }

  /** Returns the outcome of a request, followed by those of any further pages. */
  async perform({ name, input }: Request): Promise<Outcome[]> {
    const unknown = { Key: "top", UploadId: "unknown", etags: new Map<unknown, unknown>() };
    const upload = this.#uploads[input["UploadId"] as number] ?? unknown;
    const resolved = this.#resolve(input, upload);
    const outcome = await this.#send(name, resolved);
    const { Key, UploadId, ETag, CopyPartResult } = outcome;
    if (outcome.status >= 300) return [outcome];
    if (name === "CreateMultipartUpload")
      this.#uploads.unshift({ Key, UploadId, etags: new Map() });
    if (name === "CompleteMultipartUpload") this.#uploads.splice(input["UploadId"] as number, 1);
    if (name.startsWith("UploadPart")) {
      upload.etags.set(input["PartNumber"], ETag ?? (CopyPartResult as Input)["ETag"]);
    }
    if (name === "ListBuckets") {
      const all = outcome["Buckets"] as { Name: string }[];
      outcome["Buckets"] = all.filter(({ Name }) => Name.startsWith(this.#bucket));
    }
    // The order of a batch's results is unspecified.
    (outcome["Deleted"] as { Key: string }[] | undefined)?.sort((a, b) => (a.Key < b.Key ? -1 : 1));
    const ContinuationToken = outcome["NextContinuationToken"];
    if (ContinuationToken === undefined) return [outcome];
    return [outcome, ...(await this.perform({ name, input: { ...input, ContinuationToken } }))];
  }

  #resolve(input: Input, { Key, UploadId, etags }: Upload): Input {
    const source = input["CopySource"] as string | undefined;
    // Ceph cannot complete an upload with only some of its parts.
    const numbers = etags.size === 0 ? [1] : [1, 2].filter((number) => etags.has(number));
    const Parts = numbers.map((PartNumber) => ({
      PartNumber,
      ETag: etags.get(PartNumber) ?? `"${"0".repeat(32)}"`,
    }));
    return {
      ...input,
      Bucket: input["Bucket"] === "spare" ? `${this.#bucket}-spare` : this.#bucket,
      CopySource: source && [this.#bucket, ...source.split("/")].map(encodeURIComponent).join("/"),
      MultipartUpload: { Parts },
      Body: "Body" in input ? Buffer.from(input["Body"] as string) : undefined,
      ...("UploadId" in input && { Key, UploadId }),
    };
  }

  /** Returns the responses to the `reads` of every object, by key. */
  async objects(reads: readonly string[]): Promise<Record<string, Outcome[]>> {
    const Bucket = this.#bucket;
    const { Contents = [] } = await this.#send("ListObjectsV2", { Bucket });
    const described = (Contents as { Key: string }[]).map(
      async ({ Key }) =>
        [Key, await Promise.all(reads.map((name) => this.#send(name, { Bucket, Key })))] as const,
    );
    return Object.fromEntries(await Promise.all(described));
  }
}
