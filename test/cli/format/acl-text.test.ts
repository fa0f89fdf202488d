/** Tests parsing and formatting of access control lists (ACLs). */
import { deepEqual, equal, throws } from "node:assert/strict";
import * as fc from "fast-check";
import {
  aclLines,
  parseAclText,
  withEntries,
  withoutEntries,
} from "../../../src/cli/format/acl-text.ts";
import { type Acl, validateAcl, aclOfMode } from "../../../src/rpc/inode-rules/acl.ts";

const plain = { isDefault: false, isRemoval: false };

function access(text: string): Acl {
  return parseAclText(text, plain).access;
}

describe("ACL entries as text", () => {
  it("may be short or long, symbolic or octal, and for the access or default ACL", () => {
    deepEqual(
      parseAclText("u::rw-,user:10:r, g:20:5\nm:rx # all\no::-,d:u:10:rwx,default:o:r", plain),
      {
        access: [
          { tag: "userObj", permissions: 6 },
          { tag: "user", id: 10, permissions: 4 },
          { tag: "group", id: 20, permissions: 5 },
          { tag: "mask", permissions: 5 },
          { tag: "other", permissions: 0 },
        ],
        defaults: [
          { tag: "user", id: 10, permissions: 7 },
          { tag: "other", permissions: 4 },
        ],
      },
    );
    const naming = parseAclText("u:10,d:g:20,m", { isDefault: false, isRemoval: true });
    deepEqual(naming.access, [
      { tag: "user", id: 10, permissions: 0 },
      { tag: "mask", permissions: 0 },
    ]);
    deepEqual(naming.defaults, [{ tag: "group", id: 20, permissions: 0 }]);
    deepEqual(parseAclText("u:1:r", { ...plain, isDefault: true }).access, []);
  });

  it("are rejected with the invalid entry and the reason", () => {
    for (const [text, wanted] of [
      ["u:me:r", /"u:me:r": "me" is not a numeric/],
      ["u:4294967295:r", /not a numeric/],
      ["x::r", /expected user, group, mask or other/],
      ["u::rwz", /invalid permissions "rwz"/],
      ["u::8", /invalid permissions "8"/],
      ["u:10", /with permissions/],
      ["u:10:r:w", /with permissions/],
      ["m:10:r", /does not take an id/],
      ["", /no entries/],
      ["d", /expected user/],
    ] as const) {
      throws(() => access(text), wanted, text);
    }
    throws(() => parseAclText("u:10:r", { ...plain, isRemoval: true }), /without permissions/);
  });

  it("round-trip through formatting and parsing", () => {
    const entries = "user::rwx,user:5:r-x,group::r--,group:7:-w-,mask::rwx,other::---";
    equal(aclLines(access(entries)).join(","), entries);
  });

  it("show the effective permissions under the mask", () => {
    deepEqual(aclLines(access("u::rwx,u:5:rwx,g::rx,m::r,o::x")).slice(1, 3), [
      "user:5:rwx\t#effective:r--",
      "group::r-x\t#effective:r--",
    ]);
  });
});

describe("ACL edits", () => {
  it("recalculate the mask unless it is given or preserved", () => {
    const list = withEntries(aclOfMode(0o741), access("u:5:rw"), false);
    equal(aclLines(list).join(","), "user::rwx,user:5:rw-,group::r--,mask::rw-,other::--x");
    const said = withEntries(list, access("u:6:rwx,m::r"), false);
    equal(aclLines(said)[4], "mask::r--");
    equal(aclLines(withEntries(said, access("u:7:rwx"), true)).at(-2), "mask::r--");
    equal(aclLines(withoutEntries(said, access("u:6:-"), false))[3], "mask::rw-");
  });

  it("keep the ACL valid for any added entries", async () => {
    const entry = fc.record({
      tag: fc.constantFrom("u", "g"),
      id: fc.nat(5),
      permissions: fc.nat(7),
      keepsMask: fc.boolean(),
    });
    await fc.assert(
      fc.property(fc.array(entry, { maxLength: 8 }), (entries) => {
        let list = aclOfMode(0o640);
        for (const { tag, id, permissions, keepsMask } of entries) {
          list = withEntries(list, access(`${tag}:${id}:${permissions}`), keepsMask);
          equal(validateAcl(list), undefined);
        }
        for (const { tag, id, permissions } of entries) {
          const named = access(`${tag}:${id}:${permissions}`);
          if (!list.some((each) => each.tag === named[0]!.tag && each.id === id)) continue;
          list = withoutEntries(list, named, false);
          equal(validateAcl(list), undefined);
        }
      }),
    );
  });

  it("refuse to remove missing or mandatory entries", () => {
    throws(() => withoutEntries(aclOfMode(0o640), access("u:5:r"), false), /no such entry/);
    throws(() => withoutEntries(aclOfMode(0o640), access("o::r"), false), /no entry "other"/);
  });
});
