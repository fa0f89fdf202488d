/** Offers the tiers to privileged mounts in other containers (`worker.containerReads`). */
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

  /** Updates the directories' trust files, and returns the id by which mounts find this container. */
  async offer(directories: readonly TierDirectory[]): Promise<string> {
    // A failure only makes mounts read that directory's data through NATS.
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
