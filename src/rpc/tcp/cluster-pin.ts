/**
 * Ties all connections of one client to the cluster that first answered it. Each new connection
 * presents the bookmark before any request, and a server whose history does not contain it refuses
 * the connection (protocol/cluster-history.ts). That costs no round trip.
 */
import type { WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { type Bookmark, hasSameOrigin, isRestoredAfter } from "../protocol/cluster-history.ts";

export class ClusterPin {
  /** Called when the bookmark has advanced, before the response that depends on it is delivered. */
  onAdvance: ((bookmark: Bookmark) => void) | undefined;
  /**
   * Called whenever a master turns out to be restored from a backup. Everything that the client has
   * cached is then void, and the masters refuse it until `reset`.
   */
  onRestored: (() => void) | undefined;
  #bookmark: Bookmark | undefined;
  #isRestored = false;
  #refusal: WeirError | undefined;

  /** The latest point of the cluster's history that a master has announced, if any has. */
  get bookmark(): Bookmark | undefined {
    return this.#bookmark;
  }

  /** Whether a restore has made the bookmark useless for good. */
  get isRestored(): boolean {
    return this.#isRestored;
  }

  /** Why the masters refuse this client, until one of its own cluster answers again. */
  get refusal(): WeirError | undefined {
    return this.#refusal;
  }

  /** Records that the masters have refused the bookmark, and logs that once. */
  noteRefusal(refusal: WeirError, logger: Logger): void {
    if (this.#refusal === undefined && !this.#isRestored) logger.error({}, refusal.message);
    this.#refusal = refusal;
  }

  /** Takes a master's announcement. Returns false if nothing else from that master may be used. */
  note(announced: Bookmark): boolean {
    const known = this.#bookmark;
    if (known !== undefined && !hasSameOrigin(known, announced)) {
      if (!isRestoredAfter(known, announced)) return false;
      this.#isRestored = true;
      this.onRestored?.();
      return false;
    }
    this.#refusal = undefined;
    if (known !== undefined && announced.index <= known.index) return true;
    this.#bookmark = announced;
    this.onAdvance?.(announced);
    return true;
  }

  /** Accepts the next cluster that answers. The caller must have dropped all that it had cached. */
  reset(): void {
    this.#bookmark = this.#refusal = undefined;
    this.#isRestored = false;
  }
}
