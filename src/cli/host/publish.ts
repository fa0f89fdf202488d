/**
 * Changes the shared files of a joined cluster, on the host of any master. The other masters fetch
 * the new revision from this one, and all other hosts from the leader.
 *
 * Invariant: a step that withdraws trust, or relies on new trust, first waits until every host has
 * confirmed the previous revision.
 */
import { randomBytes } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { dirname } from "node:path";
import { stringify } from "yaml";
import { listHosts } from "../../client/admin/hosts.ts";
import { secretLines } from "../../lib/config/cluster-secret.ts";
import type { Config } from "../../lib/config/config.ts";
import { WeirError } from "../../lib/errors.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil } from "../../lib/retry/retry.ts";
import {
  issuerIdOf,
  readSharedFiles,
  type SharedFiles,
  sharedFilesPath,
} from "../../security/joining/shared-files.ts";
import { createAuthority } from "../../security/tls/authority.ts";
import { certificatesIn } from "../../security/tls/certificates.ts";
import { secretPaths } from "../../security/tls/credentials.ts";
import { connectAs, HostAgent } from "./agent.ts";
import { HostFiles } from "./files.ts";
import { hostLayoutOf, requireRecord } from "./layout.ts";
import { generateConfig, merged, parseSharedSettings, type Values } from "./settings.ts";

/** A revision needs one poll to reach the leader, one to reach a host, and one to be confirmed. */
const spreadMs = 30_000;

export class Publisher {
  readonly #files: HostFiles;
  readonly #operation: string;

  private constructor(files: HostFiles, operation: string) {
    this.#files = files;
    this.#operation = operation;
  }

  /**
   * Returns undefined unless `certsDir` is that of a joined host. `operation` starts each error.
   * @throws WeirError `NotPermitted` if the host has no master; `Unavailable` without a leader
   */
  static async open(certsDir: string, operation: string): Promise<Publisher | undefined> {
    if (!existsSync(sharedFilesPath(certsDir))) return undefined;
    if (readSharedFiles(certsDir)?.signer === undefined) {
      throw new WeirError("NotPermitted", `${operation} here. Hint: run this on a master's host`);
    }
    const files = new HostFiles(hostLayoutOf(dirname(certsDir)));
    const publisher = new Publisher(files, operation);
    // A change to an outdated copy would undo the changes that this host has missed.
    const { revision } = await publisher.#survey();
    const agent = new HostAgent(files);
    await agent.fetchFromMasters(new AbortController().signal).finally(() => agent.close());
    if (files.shared.revision >= revision) return publisher;
    throw new WeirError(
      "Unavailable",
      `${operation}: this host lacks the leader's files. Hint: retry`,
    );
  }

  get #config(): Config {
    return this.#files.config;
  }

  /** Replaces the settings of all hosts. @throws WeirError `ConfigInvalid` */
  setSettings(values: Values): void {
    const { layout, shared } = this.#files;
    const { rootUri } = parseSharedSettings(shared.settings)["master"] as Values;
    const settings = stringify(merged(values, { master: { rootUri } }));
    const record = requireRecord(layout);
    const { config } = generateConfig(layout, { record, settings, local: {}, masters: [] });
    if (config.worker.blockSizeBytes !== this.#config.worker.blockSizeBytes) {
      const reason = `worker.blockSizeBytes must stay ${this.#config.worker.blockSizeBytes}`;
      throw new WeirError("ConfigInvalid", `${this.#operation}: ${reason}`);
    }
    this.#publish({ settings });
    this.#files.saveConfig();
  }

  /** The settings of all hosts, in the form that `setSettings` takes. */
  get settings(): Values {
    const { master, ...others } = parseSharedSettings(this.#files.shared.settings);
    const own = merged({ ...(master as Values), rootUri: undefined });
    return Object.keys(own).length === 0 ? others : { master: own, ...others };
  }

  /** Makes all hosts trust a second CA, unless a rotation has begun. The old one still signs. */
  async addAuthority(): Promise<void> {
    const { ca } = this.#files.shared;
    if (certificatesIn(ca).length > 1) return;
    const { certificate, signer } = await createAuthority(this.#config.clusterName);
    this.#publish({ ca: ca + certificate, nextSigner: signer });
  }

  /** Has all hosts renew their certificates with the new CA, and then drops the old one. */
  async retireAuthority(options: { readonly force?: boolean | undefined }): Promise<void> {
    const { nextSigner: signer } = this.#files.shared;
    if (signer !== undefined) {
      await this.requireSpread(options);
      this.#publish({ signer, issuerId: issuerIdOf(signer), nextSigner: undefined });
    }
    await this.requireSpread(options);
    const ca = certificatesIn(this.#files.shared.signer!)[0]!.toString();
    if (certificatesIn(this.#files.shared.ca).length > 1) this.#publish({ ca });
  }

  /** Gives masters and workers a second secret, unless a rotation has begun. */
  addSecret(): void {
    const lines = secretLines(this.#files.shared.secret!);
    if (lines.length > 1) return;
    this.#publish({ secret: `${lines[0]!}\n${randomBytes(32).toString("hex")}\n` });
  }

  dropOldSecrets(): void {
    const lines = secretLines(this.#files.shared.secret!);
    if (lines.length > 1) this.#publish({ secret: `${lines.at(-1)!}\n` });
  }

  /**
   * Waits until every host has this revision. With `force`, the leader's having it is enough.
   * @throws WeirError `Busy`, with the hosts that do not
   */
  async requireSpread({ force }: { readonly force?: boolean | undefined }): Promise<void> {
    const behind = await this.untilSpread();
    if (behind.length === 0) return;
    if (force && (await this.#survey()).revision >= this.#files.shared.revision) return;
    throw new WeirError(
      "Busy",
      `${this.#operation}: ${behind.join(", ")} did not confirm the new files. Hint: start these hosts, or run ` +
        "weir host remove, and retry. With --force, they may have to join again with a new token",
    );
  }

  /** Waits a limited time for this revision to spread. Returns the hosts that still lack it. */
  async untilSpread(): Promise<string[]> {
    const { revision } = this.#files.shared;
    let behind: string[] = [];
    await pollUntil(policies.slow, { timeoutMs: spreadMs }, async () => {
      const { hosts } = await this.#survey();
      behind = hosts.filter((each) => each.revision < revision).map(({ name }) => name);
      return behind.length === 0;
    });
    return behind;
  }

  #survey() {
    const connection = connectAs(this.#config, "admin");
    return listHosts(connection).finally(() => connection.close());
  }

  #publish(change: Partial<SharedFiles>): void {
    const { shared } = this.#files;
    const { retired } = secretPaths(this.#config.security);
    const retiredSecrets = existsSync(retired) ? readFileSync(retired, "utf8") : undefined;
    const revision = Math.max(Date.now(), shared.revision + 1);
    this.#files.saveShared({ ...shared, retiredSecrets, ...change, revision });
  }
}

/** Reports the result of `untilSpread`. */
export function spreadText(behind: readonly string[]): string {
  if (behind.length === 0) return "All hosts have the change";
  return `Not yet on ${behind.join(", ")}; see weir host ls`;
}
