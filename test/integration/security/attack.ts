/** The shape of the intruder suite's attacks. Each file in attacks/ exports a list, `attacks`. */
import type { WeirClient } from "../../../src/client/client.ts";
import type { Config } from "../../../src/lib/config/config.ts";
import type { Credentials } from "../../../src/security/tls/credentials.ts";
import type { LocalCluster } from "../../support/local-cluster.ts";

export interface Intruder {
  /**
   * `plaintext` speaks no TLS. `anonymous` speaks TLS and trusts the CA, but has no certificate and
   * no token. `user` has a valid token for `intruderUid`.
   */
  readonly kind: "plaintext" | "anonymous" | "user";
  /** For raw connections. */
  readonly credentials: Credentials | undefined;
  /** For the ordinary client, which needs a token: `anonymous` has a forged one here. */
  readonly config: Config;
}

export const intruderUid = 15_666;

export interface Scene {
  /** One master and one worker, shared by all attacks. */
  readonly cluster: LocalCluster;
  /** For preparing the victim's files and checking the result. */
  readonly admin: WeirClient;
  readonly intruder: Intruder;
  /** A file name that no other attempt uses. */
  readonly name: string;
}

export interface Attack {
  /** Completes the sentence "The intruder cannot …". */
  readonly goal: string;
  /** The attack also fails without security, because its defence is unconditional. */
  readonly isAlwaysRefused?: boolean;
  /** Returns whether the intruder reached the goal. Throws only if the test itself is broken. */
  run(scene: Scene): Promise<boolean>;
}
