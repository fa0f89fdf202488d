/**
 * Controls the thread that reads the block files' metadata files (sidecars) in bulk at startup. See
 * sidecar-reader.ts.
 */
import type { Worker } from "node:worker_threads";
import { WeirError } from "../../lib/errors.ts";
import { startThread } from "../../lib/os/threads.ts";
import type { FilesReply, FilesRequest } from "./sidecar-files.ts";

export class SidecarThread {
  readonly #worker: Worker;
  #pending: { resolve(reply: FilesReply): void; reject(error: Error): void } | undefined;
  #failure: WeirError | undefined;

  constructor() {
    this.#worker = startThread("worker/block-files/sidecar-reader", { name: "sidecars" });
    // Do not keep the process alive for this thread, which a hung disk could block forever.
    this.#worker.unref();
    this.#worker.on("message", (reply: FilesReply) => this.#pending?.resolve(reply));
    this.#worker.on("error", (cause: unknown) => this.#fail(String(cause), cause));
    this.#worker.once("exit", () => this.#fail("its thread has ended"));
  }

  /** Reads a batch of sidecars. Calls must not overlap. Rejects if the thread exits first. */
  async read(request: FilesRequest): Promise<FilesReply> {
    if (this.#failure !== undefined) throw this.#failure;
    return await new Promise((resolve, reject) => {
      this.#pending = { resolve, reject };
      this.#worker.postMessage(request);
    });
  }

  /** Terminates the thread once its current disk call returns. */
  close(): void {
    void this.#worker.terminate();
  }

  #fail(reason: string, cause?: unknown): void {
    this.#failure ??= new WeirError(
      "Internal",
      `Cannot read the metadata files of stored blocks: ${reason}`,
      { cause },
    );
    this.#pending?.reject(this.#failure);
  }
}
