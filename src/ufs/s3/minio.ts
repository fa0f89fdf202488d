/**
 * MinIO lists the directories of its drives, which also hold old versions. In a versioned bucket, a
 * deleted directory is therefore still listed, and a deleted object `a` hides all keys below `a/`.
 */
import { WeirError } from "../../lib/errors.ts";
import { isRefusal } from "../../lib/ufs-failures.ts";
import { isNoSuchObject, s3Error } from "../errors.ts";
import type { MultipartUploadsOptions } from "./multipart.ts";

type Connection = Omit<MultipartUploadsOptions, "root">;

/** Versioning can be turned on while a bucket is mounted. */
const recheckMs = 60_000;

export class MinioVersions {
  readonly #connection: Connection;
  #latest: { readonly atMs: number; readonly mayExist: boolean } | undefined;

  constructor(connection: Connection) {
    this.#connection = connection;
  }

  /** Returns false only if the bucket says that it has never had versioning. */
  async mayExist(operation: string): Promise<boolean> {
    const { sdk, client, bucket: Bucket } = this.#connection;
    const atMs = performance.now();
    if (this.#latest === undefined || atMs - this.#latest.atMs > recheckMs) {
      const mayExist = await client.send(new sdk.GetBucketVersioningCommand({ Bucket })).then(
        ({ Status }) => Boolean(Status),
        (thrown: unknown) => {
          const error = s3Error(thrown, operation);
          if (!isRefusal(error)) throw error;
          return true;
        },
      );
      this.#latest = { atMs, mayExist };
    }
    return this.#latest.mayExist;
  }

  /** @throws WeirError `UfsRejected` if a deleted object would hide the keys below `Key` */
  async requireNoneAt(Key: string, operation: string): Promise<void> {
    if (!(await this.mayExist(operation))) return;
    const { sdk, client, bucket: Bucket } = this.#connection;
    try {
      await client.send(new sdk.HeadObjectCommand({ Bucket, Key }));
    } catch (thrown) {
      const error = s3Error(thrown, operation);
      if (!isNoSuchObject(thrown) && !isRefusal(error)) throw error;
      const { $response } = thrown as { $response?: { headers: Record<string, string> } };
      if ($response?.headers["x-amz-delete-marker"] !== "true") return;
      throw new WeirError(
        "UfsRejected",
        `${operation}: MinIO cannot list a directory that has the name of a deleted object; ` +
          `remove the versions of "${Key}" (mc rm --versions --force), then run weir writeback retry --all`,
      );
    }
  }
}
