import assert from "node:assert/strict";
import { parseCaller, parseGroup, parseOwnership } from "../../src/cli/users.ts";
import { hasCode } from "../../src/lib/errors.ts";
import { usersOf } from "../../src/lib/os/user-files.ts";

const users = usersOf({
  passwd: "root:x:0:0::/:/bin/sh\nann:x:1000:100::/:\n42:x:7:8::/:\n",
  group: "root:x:0:\nusers:x:100:\nsudo:x:27:ann\n42:x:9:\n",
});

describe("user arguments", () => {
  it("specify an owner by name or id, with an explicit group, the login group or none", () => {
    assert.deepEqual(parseOwnership("ann", users), { uid: 1000, gid: undefined });
    assert.deepEqual(parseOwnership("1001", users), { uid: 1001, gid: undefined });
    assert.deepEqual(parseOwnership("ann:sudo", users), { uid: 1000, gid: 27 });
    assert.deepEqual(parseOwnership(":5", users), { uid: undefined, gid: 5 });
    assert.deepEqual(parseOwnership("ann:", users), { uid: 1000, gid: 100 });
    // A user whose name is a number.
    assert.deepEqual(parseOwnership("42", users), { uid: 7, gid: undefined });
  });

  it("use the user's known groups unless groups are given", () => {
    assert.deepEqual(parseCaller("ann", users), { uid: 1000, gid: 100, groups: [27] });
    assert.deepEqual(parseCaller("5:6,sudo", users), { uid: 5, gid: 6, groups: [27] });
  });

  it("are quoted in the error if the user is unknown", () => {
    const typed: [string, () => unknown][] = [
      ["eve", () => parseOwnership("eve", users)],
      ["", () => parseOwnership("", users)],
      [":", () => parseOwnership(":", users)],
      ["5:", () => parseOwnership("5:", users)],
      ["4294967295", () => parseOwnership("4294967295", users)],
      ["wheel", () => parseGroup("wheel", users)],
      ["1001", () => parseCaller("1001", users)],
    ];
    for (const [text, parse] of typed) {
      assert.throws(parse, (thrown) => {
        assert.ok(hasCode(thrown, "InvalidArgument"));
        return thrown.message.startsWith(`Cannot use "${text}": `);
      });
    }
  });
});
