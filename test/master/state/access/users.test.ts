import assert from "node:assert/strict";
import {
  accountOf,
  maxLoginsPerFlow,
  maxTokensPerUser,
} from "../../../../src/master/state/access/users.ts";
import { maxSessionsPerUser } from "../../../../src/master/state/commands/sessions.ts";
import { requireOwnAccount } from "../../../../src/master/workers/worker-account.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { Machine, requestOf } from "../machine-fixture.ts";

const user = { name: "ann", role: "user", uid: 1, gid: 1, groups: [] } as const;

describe("users", () => {
  let machine: Machine;
  const apply = (...commands: Command[]) => machine.apply(requestOf(commands)).results[0]!.at(-1)!;
  const outcomeOf = (command: Command) => {
    const result = apply(command);
    return result.ok ? "ok" : result.code;
  };

  beforeEach(() => {
    machine = Machine.make();
    apply({ kind: "addUser", user });
  });

  it("need a new, plain name and valid ids", () => {
    assert.equal(outcomeOf({ kind: "addUser", user }), "AlreadyExists");
    for (const wrong of [{ name: "a:1" }, { name: "中" }, { uid: 0 }, { groups: [2 ** 32] }]) {
      assert.equal(outcomeOf({ kind: "addUser", user: { ...user, ...wrong } }), "InvalidArgument");
    }
  });

  it("cannot get a worker's ids, unless they are admins", () => {
    const worker = { uuid: "w", host: "h", address: "h:1", tiers: [] };
    machine.done({ kind: "registerWorker", ...worker, runsAs: { uid: 998, gid: 997 } });
    const add = (more: object) =>
      outcomeOf({ kind: "addUser", user: { ...user, name: "bob", ...more } });
    for (const ids of [{ uid: 998 }, { gid: 997 }, { groups: [997] }])
      assert.equal(add(ids), "InvalidArgument");
    assert.equal(add({ uid: 998, role: "admin" }), "ok");
  });

  it("cannot get the ids that a worker had earlier", () => {
    const worker = {
      kind: "registerWorker",
      uuid: "w",
      host: "h",
      address: "h:1",
      tiers: [],
    } as const;
    for (const uid of [998, 0]) machine.done({ ...worker, runsAs: { uid, gid: uid } });
    machine.done(worker);
    const bob = { ...user, name: "bob", uid: 998 };
    assert.equal(outcomeOf({ kind: "addUser", user: bob }), "InvalidArgument");
  });

  it("keep out a worker whose registration raced with theirs", async () => {
    const worker = { uuid: "w", host: "h", address: "h:1", tiers: [], runsAs: { uid: 1, gid: 2 } };
    machine.done({ kind: "registerWorker", ...worker });
    await assert.rejects(requireOwnAccount(machine.state, worker), { code: "ConfigInvalid" });
  });

  it("keep a worker with their ids from joining, unless it is root", async () => {
    const join = (uid: number, gid: number) =>
      requireOwnAccount(machine.state, { uuid: "w", runsAs: { uid, gid } });
    await assert.rejects(join(1, 2), { code: "ConfigInvalid", message: /uid 1, which user "ann"/ });
    await assert.rejects(join(2, 1), { code: "ConfigInvalid", message: /gid 1/ });
    await join(2, 2);
    await join(0, 1);
  });

  it("have a limited number of tokens, and lose the expired ones", () => {
    const token = { id: "ann-1", hash: "", expiresAtMs: 10 };
    const add = { kind: "addToken", name: "ann", token, nowMs: 9 } as const;
    apply(...new Array<Command>(maxTokensPerUser).fill(add));
    assert.equal(outcomeOf(add), "QuotaExceeded");
    apply({ ...add, nowMs: 10 });
    assert.equal(accountOf(machine.state, "ann")!.tokens.length, 1);
  });

  describe("of single sign-on", () => {
    const sso = { ...user, name: "sso.ann" };
    const ids = () => accountOf(machine.state, sso.name)!.tokens.map(({ id }) => id);
    function loginAt(renewedAtMs: number, flow: "browser" | "device" = "device") {
      const login = { flow, issuer: "i", subject: "s", renewedAtMs, refreshToken: undefined };
      const token = { id: `sso.ann-${renewedAtMs}`, hash: "", expiresAtMs: 1, login };
      return { kind: "addLogin", user: sso, subject: "i s", token, nowMs: 0 } as const;
    }

    it("never take over another account", () => {
      apply(loginAt(0));
      for (const wrong of [{ user }, { subject: "i other" }, { subject: undefined }]) {
        assert.equal(outcomeOf({ ...loginAt(1), ...wrong }), "AlreadyExists");
      }
    });

    it("never get a worker's ids, at a login or a renewal", () => {
      const worker = { uuid: "w", host: "h", address: "h:1", tiers: [] };
      machine.done({ kind: "registerWorker", ...worker, runsAs: { uid: 998, gid: 997 } });
      for (const taken of [{ uid: 998 }, { gid: 997 }, { groups: [997] }])
        assert.equal(outcomeOf({ ...loginAt(0), user: { ...sso, ...taken } }), "InvalidArgument");
      assert.equal(outcomeOf(loginAt(0)), "ok");
      const { id, login } = loginAt(0).token;
      assert.equal(outcomeOf({ kind: "updateLogin", id, login, groups: [997] }), "InvalidArgument");
    });

    it("never get the derived id of a removed user, who gets it back", () => {
      const first = { ...loginAt(0), derivedId: sso.uid };
      apply(first, { kind: "removeUser", name: sso.name });
      assert.equal(outcomeOf({ ...first, subject: "i other" }), "AlreadyExists");
      assert.equal(outcomeOf(first), "ok");
    });

    it("can always sign in, and browsers do not displace a device", () => {
      apply(loginAt(0));
      for (let i = 1; i <= 300; i++) assert.equal(outcomeOf(loginAt(i, "browser")), "ok");
      assert.equal(ids().length, maxLoginsPerFlow + 1);
      assert.deepEqual(ids().slice(0, 2), ["sso.ann-0", `sso.ann-${301 - maxLoginsPerFlow}`]);
    });

    it("lose their tokens with their role, and a late renewal revives none", () => {
      apply(loginAt(0), { ...loginAt(1), user: { ...sso, role: "read-only" } });
      const { id, login } = loginAt(0).token;
      assert.equal(outcomeOf({ kind: "updateLogin", id, login }), "NotFound");
      assert.deepEqual(ids(), ["sso.ann-1"]);
    });
  });

  it("have a limited number of sessions", () => {
    const open = {
      kind: "openSession",
      clientName: "",
      timeoutMs: 1,
      owner: "user:ann:1",
    } as const;
    const batch = new Array<Command>(maxSessionsPerUser / 8).fill(open);
    const [result] = Array.from({ length: 8 }, () => apply(...batch));
    assert.equal(outcomeOf(open), "QuotaExceeded");
    assert.equal(outcomeOf({ ...open, owner: "user:bob:2" }), "ok");
    assert(result?.ok);
    apply({ kind: "closeSession", session: result.session! });
    assert.equal(outcomeOf(open), "ok");
  });
});
