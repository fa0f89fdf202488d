/**
 * Learns whether a bucket keeps old versions, mostly from responses that the client receives anyway. An
 * object that is older than the versioning has no id in its responses, so only an upload can show
 * that there is none. An id is no proof of the opposite, because R2 sends ids and keeps no versions.
 * The bucket is therefore asked if there is no evidence, and once after the first id.
 */
import { isRefusal } from "../../lib/ufs-failures.ts";
import { s3Error } from "../errors.ts";
import type { MultipartUploadsOptions } from "./multipart.ts";

type Connection = Pick<MultipartUploadsOptions, "sdk" | "client" | "bucket">;

export class Versioning {
  readonly #connection: Connection;
  /** Never changes from true: a bucket keeps its versions when versioning is suspended. */
  #isOn: boolean | undefined;
  /** The first response with a version id. */
  #firstId: { readonly isFromR2: boolean; isChecked: boolean } | undefined;
  #asking: Promise<void> | undefined;

  constructor(connection: Connection) {
    this.#connection = connection;
    connection.client.middlewareStack.add(
      (next, context) => async (args) => {
        const result = await next(args);
        const response = result.response as { statusCode: number; headers: Record<string, string> };
        const versionId = response.headers["x-amz-version-id"];
        if (versionId && versionId !== "null")
          this.#firstId ??= {
            isFromR2: response.headers["server"] === "cloudflare",
            isChecked: false,
          };
        if (context.commandName === "PutObjectCommand" && response.statusCode === 200)
          this.#isOn ??= false;
        return result;
      },
      { step: "deserialize", priority: "low", name: "watchVersioning" },
    );
  }

  /** @param probe Looks at an object, for credentials that may not ask the bucket. */
  async isOn(operation: string, probe: () => Promise<unknown>): Promise<boolean> {
    while (
      this.#isOn !== true &&
      (this.#isOn === undefined || this.#firstId?.isChecked === false)
    ) {
      await (this.#asking ??= this.#ask(operation, probe).finally(() => {
        this.#asking = undefined;
      }));
    }
    return this.#isOn;
  }

  async #ask(operation: string, probe: () => Promise<unknown>): Promise<void> {
    const { sdk, client, bucket: Bucket } = this.#connection;
    // Versioning may be turned on after the answer, so that explains only an id from before it.
    let id = this.#firstId;
    try {
      const { Status } = await client.send(new sdk.GetBucketVersioningCommand({ Bucket }));
      if (Status === "Enabled" || (Status === "Suspended" && id !== undefined)) this.#isOn = true;
    } catch (thrown) {
      const error = s3Error(thrown, operation);
      if (!isRefusal(error)) throw error;
      if (id === undefined) await probe();
      id = this.#firstId;
      if (id?.isFromR2 === false && error.code !== "NotSupported") this.#isOn = true;
    }
    if (id !== undefined) id.isChecked = true;
    this.#isOn ??= false;
  }
}
