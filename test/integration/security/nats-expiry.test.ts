import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { withCluster } from "../../support/local-cluster.ts";
import { configOfUser } from "../../support/users.ts";

describe("A NATS login", () => {
  it("expires with its token, and reads and writes continue with the renewed token", async () => {
    const directory = mkdtempSync(join(tmpdir(), "weir-nats-expiry-"));
    const overrides = { client: { shortCircuit: false, writeType: "MUST_CACHE" } };
    await withCluster({ directory, masters: 1, workers: 1, overrides }, async ({ config }) => {
      const admin = await WeirClient.connect({ config, logger: silentLogger, name: "admin" });
      const renewed = (await configOfUser({ config }, { uid: 1500 })).security.token!;
      const piece = randomBytes(256 * 1024);
      await admin.setAttributes("/", { mode: 0o777 });
      await admin.writeFile("/old", [piece]);
      const tokenFile = join(directory, "token");
      writeFileSync(tokenFile, (await admin.users.createToken("user-1500", { ttlMs: 5000 })).token);
      await admin.close();

      let connects = 0;
      const debug = (_fields: unknown, message?: string) => {
        if (message === "NATS connected" && ++connects === 1) writeFileSync(tokenFile, renewed);
      };
      const user = await WeirClient.connect({
        config: { ...config, security: { ...config.security, tokenFile } },
        logger: { ...silentLogger, debug },
        name: "user",
      });
      const written: Buffer[] = [];
      async function* pieces() {
        for (let afterwards = 0; afterwards < 20; afterwards += connects > 1 ? 1 : 0) {
          assert.ok(piece.equals(await buffer(user.readFile("/old"))));
          written.push(randomBytes(piece.length));
          yield written.at(-1)!;
          await sleep(50);
        }
      }
      try {
        await user.writeFile("/new", pieces());
        assert.ok(Buffer.concat(written).equals(await buffer(user.readFile("/new"))));
      } finally {
        await user.close();
      }
    });
  });
});
