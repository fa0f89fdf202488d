import assert from "node:assert/strict";
import { loadConfig } from "../../../../src/lib/config/config.ts";
import { userOfClaims } from "../../../../src/master/handlers/oidc/mapping.ts";

function map(settings: object, claims: object = {}) {
  const oidc = { issuer: "https://id.example.com", ...settings };
  const flags = { security: { oidc, superusers: [0, 4000], supergroup: 4000 } };
  const own = { uid: 3000, gid: 3000 };
  return userOfClaims({ sub: "1", ...claims }, loadConfig({ flags }).security, own);
}
const denied = { code: "Unauthenticated" };
const open = { defaultRole: "user" };

describe("the mapping of claims", () => {
  it("grants nothing by default", () => {
    const claims = { preferred_username: "root", uid: 0, role: "admin", groups: ["admin", 0] };
    assert.throws(() => map({}, claims), denied);
    assert.deepEqual(map(open, claims), { ...map(open), name: "sso.root" });
    assert.ok(map(open).uid >= 2 ** 30);
    assert.notEqual(map(open).uid, map({ ...open, issuer: "https://other.example.com" }).uid);
  });

  it("yields no reserved or malformed id", () => {
    for (const key of ["uid", "gid"] as const) {
      const settings = { ...open, [`${key}Claim`]: "id" };
      assert.equal(map(settings, { id: "1234" })[key], 1234);
      for (const id of [0, "0", 999, 3000, 4000, 65_534, 2 ** 32, 1234.5, "", [1234], undefined]) {
        assert.throws(() => map(settings, { id }), denied, String(id));
      }
    }
    const rules = [{ claim: "sub", value: "1", groups: [3000] }];
    assert.throws(() => map({ ...open, rules }), /gid 3000 is reserved/);
  });

  it("takes the highest role, and only from a verified address", () => {
    const rules = [
      { claim: "realm.roles", value: "staff", role: "read-only" },
      { claim: "email", value: "boss@example.com", role: "admin" },
    ];
    const claims = { realm: { roles: ["staff"] }, email: "boss@example.com" };
    assert.equal(map({ rules }, claims).role, "read-only");
    assert.equal(map({ rules }, { ...claims, email_verified: true }).role, "admin");
    assert.throws(() => map({ rules }, { realm: { roles: "no-staff" } }), denied);
  });

  it("refuses unsafe settings", () => {
    for (const settings of [
      { defaultRole: "admin" },
      { minId: 0 },
      { issuer: "http://localhost.example.com" },
      { uidClaim: "nickname" },
      { rules: [{ claim: "preferred_username", value: "boss", role: "admin" }] },
      { rules: [{ claim: "sub", value: "1", groups: [0] }] },
    ]) {
      assert.throws(() => map(settings), { code: "ConfigInvalid" });
    }
  });
});
