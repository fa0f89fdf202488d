import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { fromPublic, Prefix } from "@nats-io/nkeys";
import { publicNkey } from "../../src/security/nats-logins/nkey.ts";

describe("a public nkey", () => {
  it("has the prefix and the checksum that the NATS library verifies", () => {
    for (let i = 0; i < 100; i++) {
      const key = publicNkey(Prefix.User, randomBytes(32));
      assert.match(fromPublic(key).getPublicKey(), /^U[A-Z2-7]{55}$/);
    }
  });
});
