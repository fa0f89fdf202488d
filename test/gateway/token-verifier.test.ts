import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { setImmediate } from "node:timers/promises";
import type { QuorumWatch } from "../../src/gateway/quorum-watch.ts";
import { TokenVerifier } from "../../src/gateway/token-verifier.ts";
import type { Config } from "../../src/lib/config/config.ts";
import { TokenKeys, publicTokenKey } from "../../src/master/auth/token-keys.ts";
import type { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import { createSecretKey } from "node:crypto";
import { Keyring } from "../../src/security/keyring.ts";

/** Returns a verifier whose first revocation check has been sent, but not answered. */
async function duringFirstCheck({ isRetired = false } = {}) {
  const secret = createSecretKey("secret", "utf8");
  const keys = new TokenKeys(new Keyring(() => [secret]), "test");
  const user = { name: "ann", role: "user", uid: 1, gid: 1, groups: [] } as const;
  const { token } = await keys.sign(user, Date.now() + 3_600_000);
  const answers: ((outcome?: Promise<void>) => void)[] = [];
  const answer = () => new Promise<void>((resolve) => answers.push(resolve));
  const masters = { call: () => answer().then(() => user) };
  const quorum = Object.assign(new EventEmitter(), {
    state: "present",
    require: setImmediate,
    unlessLost: (call: Promise<unknown>) => call,
  });
  const verifier = new TokenVerifier(
    masters as unknown as MasterConnection,
    quorum as unknown as QuorumWatch,
    { clusterName: "test", security: {} } as Config,
    { monotonicMs: () => 1 },
  );
  const own = [publicTokenKey(secret)];
  const publicKeys = isRetired ? { accepted: [], retired: own } : { accepted: own, retired: [] };
  quorum.emit("contact", { call: () => Promise.resolve(publicKeys) });
  const first = verifier.verify(token, { needsQuorum: !isRetired });
  while (answers.length === 0) await setImmediate();
  return { verifier, token, answers, first, quorum };
}

describe("the gateway's token verifier", () => {
  it("shares one new check among the requests that arrive during a check", async () => {
    const { verifier, token, answers, first } = await duringFirstCheck();
    let admitted = 0;
    const later = [1, 2, 3].map(() =>
      verifier.verify(token, { needsQuorum: true }).then(() => admitted++),
    );
    answers[0]!();
    await first;
    await setImmediate();
    assert.deepEqual({ admitted, checks: answers.length }, { admitted: 0, checks: 2 });
    answers[1]!();
    await Promise.all(later);
  });

  it("checks a request that has waited for an election", async () => {
    const { verifier, token, answers, first, quorum } = await duringFirstCheck();
    answers[0]!();
    await first;
    Object.assign(quorum, { state: "electing", require: () => once(quorum, "change") });
    const second = verifier.verify(token, { needsQuorum: true });
    await setImmediate();
    quorum.state = "present";
    quorum.emit("change");
    await setImmediate();
    assert.equal(answers.length, 2);
    answers[1]!();
    await second;
  });

  it("refuses a request whose check gets no answer", async () => {
    const { answers, first } = await duringFirstCheck();
    answers[0]!(Promise.reject(new Error("no answer")));
    await assert.rejects(first, /no answer/);
  });

  it("never trusts the signature of a retired secret without the masters", async () => {
    const { answers, first } = await duringFirstCheck({ isRetired: true });
    answers[0]!(Promise.reject(new Error("no answer")));
    await assert.rejects(first, /no answer/);
  });

  it("leaves the check to a request that asks the leader itself", async () => {
    const { verifier, token, answers, first } = await duringFirstCheck();
    answers[0]!();
    await first;
    const second = verifier.verify(token, { asksLeader: true });
    assert.equal(answers.length, 1);
    await second;
  });
});
