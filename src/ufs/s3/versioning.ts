/**
 * Learns whether a bucket keeps old versions, from responses that the client receives anyway. An
 * object that is older than the versioning has no id in its responses, so only an upload can show
 * that there is none. A client without any evidence asks the bucket, once.
 */
import { isRefusal } from "../../lib/ufs-failures.ts";
import { s3Error } from "../errors.ts";
import type { MultipartUploadsOptions } from "./multipart.ts";

type Connection = Pick<MultipartUploadsOptions, "sdk" | "client" | "bucket">;

export class Versioning {
  readonly #connection: Connection;
  /** Never changes from true: a bucket keeps its versions when versioning is suspended. */
  #isOn: boolean | undefined;
  #asking: Promise<void> | undefined;

  constructor(connection: Connection) {
    this.#connection = connection;
    connection.client.middlewareStack.add(
      (next, context) => async (args) => {
        const result = await next(args);
        const response = result.response as { statusCode: number; headers: Record<string, string> };
        const versionId = response.headers["x-amz-version-id"];
        if (versionId && versionId !== "null") this.#isOn = true;
        if (context.commandName === "PutObjectCommand" && response.statusCode === 200)
          this.#isOn ??= false;
        return result;
      },
      { step: "deserialize", priority: "low", name: "watchVersioning" },
    );
  }

  /** @param probe Looks at an object, for credentials that may not ask the bucket. */
  async isOn(operation: string, probe: () => Promise<unknown>): Promise<boolean> {
    if (this.#isOn === undefined) {
      await (this.#asking ??= this.#ask(operation, probe).finally(() => {
        this.#asking = undefined;
      }));
    }
    return this.#isOn!;
  }

  async #ask(operation: string, probe: () => Promise<unknown>): Promise<void> {
    const { sdk, client, bucket: Bucket } = this.#connection;
    try {
      const { Status } = await client.send(new sdk.GetBucketVersioningCommand({ Bucket }));
      if (Status === "Enabled") this.#isOn = true;
    } catch (thrown) {
      const error = s3Error(thrown, operation);
      if (!isRefusal(error) && error.code !== "NotSupported") throw error;
      await probe();
    }
    this.#isOn ??= false;
  }
}
