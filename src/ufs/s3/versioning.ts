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
    // Middleware would miss direct requests.
    const { requestHandler } = connection.client.config;
    const handle = requestHandler.handle.bind(requestHandler);
    requestHandler.handle = async (...args: Parameters<typeof handle>) => {
      const result = await handle(...args);
      const { query } = args[0] as { query?: Record<string, unknown> };
      const response = result.response as { statusCode: number; headers: Record<string, string> };
      this.note(response.headers["x-amz-version-id"]);
      if (query?.["x-id"] === "PutObject" && response.statusCode === 200) this.#isOn ??= false;
      return result;
    };
  }

  /** Takes note of the version id in a response. */
  note(versionId: string | undefined): void {
    if (versionId && versionId !== "null") this.#isOn = true;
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
