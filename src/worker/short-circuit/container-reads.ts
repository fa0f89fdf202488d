/**
 * Lets privileged FUSE mounts in other containers read this worker's tier files directly
 * (`worker.containerReads`).
 */
import { ownMountNamespace } from "../../lib/os/mount-namespace.ts";
import type { Credentials } from "../../security/tls/credentials.ts";
import { trustFileName, trustFileText } from "../../security/tier-trust.ts";
import type { TierDirectory } from "../tiers/directory.ts";

export class ContainerReads {
  readonly #credentials: Credentials;
  readonly #written = new Map<TierDirectory, string>();
  #writing: Promise<unknown> | undefined;

  constructor(credentials: Credentials) {
    this.#credentials = credentials;
  }

  /**
   * Writes the file in each tier directory that FUSE mounts check before they read from it. Returns
   * the worker's mount namespace id, which they use to find its container.
   */
  async offer(directories: readonly TierDirectory[]): Promise<string> {
    // Ignore failures: FUSE mounts then read that directory's data through NATS instead of
    // directly.
    this.#writing ??= Promise.allSettled(directories.map((each) => this.#write(each)));
    await this.#writing;
    this.#writing = undefined;
    return ownMountNamespace();
  }

  async #write(directory: TierDirectory): Promise<void> {
    const text = trustFileText(this.#credentials);
    if (this.#written.get(directory) === text) return;
    await directory.writeText(trustFileName, text);
    this.#written.set(directory, text);
  }
}
