/**
 * Attacks a real cluster. Every attack must fail with security on. It must also succeed against an
 * insecure cluster, which shows that the attack works.
 */
import assert from "node:assert/strict";
import { chmodSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, parse } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import type { Config } from "../../../src/lib/config/config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { Credentials, loadCredentials } from "../../../src/security/tls/credentials.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { configOfUser } from "../../support/users.ts";
import { type Attack, type Intruder, intruderUid } from "./attack.ts";

const attacks: Attack[] = [];
for (const file of readdirSync(join(import.meta.dirname, "attacks"))) {
  const { name } = parse(file);
  attacks.push(...((await import(`./attacks/${name}.ts`)) as { attacks: Attack[] }).attacks);
}

class NoToken extends Credentials {
  override token(): undefined {}
}

async function intruderOf(cluster: LocalCluster, kind: Intruder["kind"]): Promise<Intruder> {
  const changed = (security: Partial<Config["security"]>): Config => ({
    ...cluster.config,
    security: { ...cluster.config.security, ...security },
    // The client retries a dropped connection until this timeout.
    client: { ...cluster.config.client, operationTimeoutMs: 1000 },
  });
  if (cluster.config.security.insecure) {
    return { kind, config: cluster.config, credentials: undefined };
  }
  if (kind === "plaintext") {
    return { kind, config: changed({ insecure: true }), credentials: undefined };
  }
  if (kind === "anonymous") {
    const config = changed({ token: "forged" });
    return { kind, config, credentials: new NoToken(config, "admin") };
  }
  const config = await configOfUser(cluster, { uid: intruderUid });
  return { kind, config, credentials: loadCredentials(config, "admin") };
}

for (const insecure of [false, true]) {
  describe(`Against ${insecure ? "an insecure" : "a secure"} cluster`, () => {
    let cluster: LocalCluster;
    let admin: WeirClient;

    before(async () => {
      const directory = mkdtempSync(join(tmpdir(), "weir-intruder-"));
      // Weir must protect its files itself, without help from a private parent directory.
      chmodSync(directory, 0o755);
      const threads = { dataThreads: 2 };
      const overrides = { security: { insecure }, client: threads, worker: threads };
      cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, overrides });
      const { config } = cluster;
      admin = await WeirClient.connect({ config, logger: silentLogger, name: "admin" });
    });

    after(async () => {
      await admin.close();
      await cluster.close();
      rmSync(cluster.directory, { recursive: true, force: true });
    });

    const kinds: Intruder["kind"][] = insecure ? ["plaintext"] : ["plaintext", "anonymous", "user"];
    for (const kind of kinds) {
      describe(`the ${kind} intruder`, () => {
        let intruder: Intruder;

        before(async () => {
          intruder = await intruderOf(cluster, kind);
        });

        for (const [index, attack] of attacks.entries()) {
          const succeeds = insecure && attack.isAlwaysRefused !== true;
          it(`${succeeds ? "can" : "cannot"} ${attack.goal}`, async () => {
            const scene = { cluster, admin, intruder, name: `${kind}-${index}` };
            assert.equal(await attack.run(scene), succeeds);
          });
        }
      });
    }
  });
}
